/** The allowlists of deterministic.sql. */
import { containedTypes } from '../../lookups.ts'
import { sqlFile } from '../../sql-file.ts'

/** Date and time types with their arrays, ranges and multiranges. Their input functions accept 'now' and 'today'. */
export const clockTypes =
  '1082, 1083, 1114, 1184, 1266, 1182, 1183, 1115, 1185, 1270, 3908, 3909, 3910, 3911, 3912, 3913, 4533, 4534, 4535, 6152, 6153, 6155'

/** The reg… types, except regconfig and regdictionary. An object can have a different OID on each node. */
const objectIdTypes = '24, 2202, 2203, 2204, 2205, 2206, 4096, 4089, 4191'

/** Expression nodes (src/include/nodes/primnodes.h) whose result depends only on their arguments, functions and types. */
const pureNodes = `VAR CONST FUNCEXPR NAMEDARGEXPR OPEXPR DISTINCTEXPR NULLIFEXPR SCALARARRAYOPEXPR BOOLEXPR CASEEXPR CASEWHEN CASETESTEXPR
  COALESCEEXPR MINMAXEXPR NULLTEST BOOLEANTEST RELABELTYPE COERCEVIAIO ARRAYCOERCEEXPR COLLATEEXPR ARRAYEXPR ROWEXPR FIELDSELECT
  SUBSCRIPTINGREF COERCETODOMAIN COERCETODOMAINVALUE`

/** Patterns for the STABLE built-in functions that depend only on their arguments and on replicated settings. */
const settingsOnlyFunctions = `date time timetz timestamp timestamptz timezone extract overlaps make_timestamptz date_(add|subtract|part|trunc)
  (date|timestamp|timestamptz|interval)_(eq|ne|lt|le|gt|ge|cmp|pl|mi)_(date|timestamp|timestamptz|interval) to_(char|date|number|timestamp)
  concat concat_ws format anytextcat textanycat array_to_string quote_(literal|nullable) length convert(_from|_to)? money numeric xml
  (to|array_to|row_to)_jsonb? jsonb?_build_(array|object) (jsonb?_)?to_tsvector (plain|phrase|websearch_)?to_tsquery`

/** SQL-standard functions without parentheses, system columns, and the temporary schema. */
const sessionKeywords = `current_catalog current_date current_role current_schema current_time current_timestamp current_user localtime
  localtimestamp session_user system_user user tableoid ctid xmin xmax cmin cmax pg_temp`

const joined = (words: string, separator: string): string => words.split(/\s+/).join(separator)

export const deterministicSql = sqlFile('catalog/sql/ddl/deterministic.sql', {
  containedTypes: containedTypes('types'),
  clockTypes,
  objectIdTypes,
  pureNodes: joined(pureNodes, '|'),
  settingsOnlyFunctions: joined(settingsOnlyFunctions, '|'),
  sessionKeywords: joined(sessionKeywords, ','),
})
