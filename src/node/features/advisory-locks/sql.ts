/** Generates the functions that acquire and release advisory locks, and their supporting objects (schema.sql). */
import { hiddenWriteState, moveBuiltinSql, sqlFile, upcallSqlState } from '../../feature-api.ts'

/**
 * The one-key and two-key signatures from PostgreSQL's manual, with the arguments for the built-in function and for the
 * upcall.
 */
const forms = [
  { args: 'bigint', passed: '$1', asked: '1, $1' },
  {
    args: 'integer, integer',
    passed: '$1, $2',
    asked:
      '2, ($1::bigint OPERATOR(pg_catalog.<<) 32) OPERATOR(pg_catalog.|) ($2::bigint OPERATOR(pg_catalog.&) 4294967295)',
  },
] as const

const lockFunctions = ['', 'xact_'].flatMap((until) =>
  ['', '_shared'].flatMap((mode) =>
    forms.flatMap((form) =>
      [false, true].map((tries) => {
        const name = `pg_${tries ? 'try_' : ''}advisory_${until}lock${mode}`
        return (
          moveBuiltinSql(name, form.args) +
          sqlFile('features/advisory-locks/lock.sql', {
            ...form,
            name,
            mode,
            tries: String(tries),
            shared: String(mode !== ''),
            sessionLevel: String(until === ''),
            ...(tries
              ? // The backend waits for its agent's response as for a lock.
                { type: 'boolean', success: '', result: 'taken', settings: 'SET lock_timeout = 0' }
              : { type: 'void', success: 'IS NOT NULL', result: '', settings: '' }),
          })
        )
      }),
    ),
  ),
)

const unlockFunctions = ['', '_shared'].flatMap((mode) =>
  forms.map((form) =>
    sqlFile('features/advisory-locks/unlock.sql', {
      ...form,
      name: `pg_advisory_unlock${mode}`,
      shared: String(mode !== ''),
    }),
  ),
)

export const advisoryLocksSql =
  sqlFile('features/advisory-locks/schema.sql', { upcallSqlState, hiddenWriteState }) +
  [...lockFunctions, ...unlockFunctions].join('') +
  sqlFile('features/advisory-locks/takeover.sql')
