/**
 * Reads the jobs with their state, and the `cron.*` settings.
 *
 * @module
 */
import { proxyRole } from '../../../login/proxy-token.ts'
import { agentRole, type Query } from '../../feature-api.ts'

/** pg_cron's settings and defaults. */
export const cronDefaults = {
  'cron.database_name': 'postgres',
  'cron.timezone': 'GMT',
  'cron.log_run': 'on',
  'cron.launch_active_jobs': 'on',
  'cron.enable_superuser_jobs': 'on',
  'cron.max_running_jobs': '32',
}

export interface Job {
  readonly id: string
  readonly schedule: string
  readonly database: string
  readonly role: string
  readonly roleOid: number
  /** Changes if a new session could differ from the job's previous one. */
  readonly loginKey: string
  /** Why the job cannot run, if that is known without a login. */
  readonly obstacle: string | null
  /** The next run is the schedule's first after this time. Null until the state of a new or changed job has been written. */
  readonly scheduledAt: string | null
  /** The node of the latest run. */
  readonly node: number | null
  readonly isRunning: boolean
  /** When the latest run ended, as Unix time in ms. */
  readonly endedMs: number | null
}

export interface Jobs {
  /** False if the settings forbid starting this database's jobs. */
  readonly launches: boolean
  readonly zone: string
  readonly runningMax: number
  readonly active: readonly Job[]
  /** True if a job that is inactive or deleted still has a state. */
  readonly hasLeftovers: boolean
  /** The jobs that this node is running, according to their state. */
  readonly ownRuns: readonly string[]
}

const jobsSql = `SELECT json_build_object(
  'launches', current_setting('cron.launch_active_jobs')::boolean AND current_setting('cron.database_name') = current_database(),
  'zone', current_setting('cron.timezone'),
  'runningMax', current_setting('cron.max_running_jobs')::integer,
  'hasLeftovers', EXISTS (SELECT FROM allwrite.cron_state s
                           WHERE NOT s.is_running AND NOT EXISTS (SELECT FROM cron.job j WHERE j.jobid = s.jobid AND j.active)),
  'ownRuns', ARRAY(SELECT s.jobid::text FROM allwrite.cron_state s WHERE s.is_running AND s.node = $1),
  'active', ARRAY(
    SELECT json_build_object(
        'id', jobid::text, 'schedule', j.schedule, 'database', j.database, 'role', j.username, 'roleOid', r.oid::bigint,
        'loginKey', md5(concat(r.oid, ' ', d.oid, d.datacl, d.datallowconn, r.rolcanlogin, r.rolvaliduntil < now(), ARRAY(
          SELECT c FROM pg_db_role_setting c WHERE c.setrole IN (0, r.oid) ORDER BY c.setrole, c.setdatabase))),
        'obstacle', CASE
          WHEN r.oid IS NULL THEN format('role "%s" does not exist', j.username)
          WHEN NOT r.rolcanlogin OR r.rolname IN ('${agentRole}', '${proxyRole}')
            THEN format('role "%s" is not permitted to log in', j.username)
          WHEN r.rolsuper AND NOT current_setting('cron.enable_superuser_jobs')::boolean THEN 'cron.enable_superuser_jobs is off'
          WHEN j.nodename !~ '^(localhost|127\\.0\\.0\\.1|::1|/.*|)$' THEN 'jobs on other hosts are not supported' END,
        'scheduledAt', CASE WHEN allwrite.cron_is_current(s, j.schedule) THEN s.scheduled_at END,
        'node', s.node, 'isRunning', coalesce(s.is_running, false), 'endedMs', extract(epoch FROM s.ended_at) * 1000)
      FROM cron.job j LEFT JOIN allwrite.cron_state s USING (jobid)
      LEFT JOIN pg_roles r ON r.rolname = j.username LEFT JOIN pg_database d ON d.datname = j.database
     WHERE j.active ORDER BY s.scheduled_at, jobid))::text AS jobs`

export const hasExtension = async (query: Query): Promise<boolean> =>
  (await query('SELECT WHERE allwrite.cron_is_created()')).length > 0

/** Returns no jobs if the extension has been dropped. */
export async function readJobs(query: Query, node: number): Promise<Jobs> {
  if (!(await hasExtension(query)))
    return { launches: false, zone: '', runningMax: 0, active: [], hasLeftovers: false, ownRuns: [] }
  return JSON.parse((await query(jobsSql, [node], 'jobs'))[0]?.['jobs'] ?? '') as Jobs
}

/** Returns the time of a job's next run as text and as Unix time in ms, or undefined if its schedule has none. */
export async function readDueTime(query: Query, { schedule, scheduledAt }: Job, zone: string) {
  const sql =
    'SELECT t::text AS at, ceil(extract(epoch FROM t) * 1000)::text AS ms FROM allwrite.cron_next($1, $2, $3) t'
  const [row] = await query(sql, [schedule, scheduledAt, zone])
  return row?.['at'] == null ? undefined : { at: row['at'], ms: Number(row['ms']) }
}

const writeNodesSql = `SELECT a.database, a.node::text
  FROM allwrite.write_nodes w, jsonb_to_recordset(w.assignments) AS a (database text, node integer)`

/** Returns the write nodes of all regions. @param query runs in the first database */
export const readWriteNodes = async (query: Query) =>
  (await query(writeNodesSql)).map((row) => ({ database: row['database'], node: Number(row['node']) }))
