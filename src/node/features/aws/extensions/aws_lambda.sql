/** The script of the extension aws_lambda. Its functions only call allwrite.aws_invoke() in ../lambda.sql. */

CREATE SCHEMA aws_lambda;

CREATE FUNCTION aws_lambda.invoke(function_name text, payload json, region text DEFAULT NULL, invocation_type text DEFAULT 'RequestResponse',
                                  log_type text DEFAULT 'None', context json DEFAULT NULL, qualifier varchar(128) DEFAULT NULL,
                                  OUT status_code integer, OUT payload json, OUT executed_version text, OUT log_result text)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS
'SELECT r.status, r.response::json, r.version, r.log FROM allwrite.aws_invoke($1, $3, $2::text, $4, $5, $6::text, $7) r';

CREATE FUNCTION aws_lambda.invoke(function_name aws_commons._lambda_function_arn_1, payload json, invocation_type text DEFAULT 'RequestResponse',
                                  log_type text DEFAULT 'None', context json DEFAULT NULL, qualifier varchar(128) DEFAULT NULL,
                                  OUT status_code integer, OUT payload json, OUT executed_version text, OUT log_result text)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS
'SELECT r.status, r.response::json, r.version, r.log FROM allwrite.aws_invoke($1.function_name, $1.region, $2::text, $3, $4, $5::text, $6) r';

CREATE FUNCTION aws_lambda.invoke(function_name text, payload jsonb, region text DEFAULT NULL, invocation_type text DEFAULT 'RequestResponse',
                                  log_type text DEFAULT 'None', context jsonb DEFAULT NULL, qualifier varchar(128) DEFAULT NULL,
                                  OUT status_code integer, OUT payload jsonb, OUT executed_version text, OUT log_result text)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS
'SELECT r.status, r.response::jsonb, r.version, r.log FROM allwrite.aws_invoke($1, $3, $2::text, $4, $5, $6::text, $7) r';

CREATE FUNCTION aws_lambda.invoke(function_name aws_commons._lambda_function_arn_1, payload jsonb, invocation_type text DEFAULT 'RequestResponse',
                                  log_type text DEFAULT 'None', context jsonb DEFAULT NULL, qualifier varchar(128) DEFAULT NULL,
                                  OUT status_code integer, OUT payload jsonb, OUT executed_version text, OUT log_result text)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS
'SELECT r.status, r.response::jsonb, r.version, r.log FROM allwrite.aws_invoke($1.function_name, $1.region, $2::text, $3, $4, $5::text, $6) r';

REVOKE ALL ON ALL FUNCTIONS IN SCHEMA aws_lambda FROM PUBLIC;
