/** Replicated notifications: two routines that share one body (notify.sql), and the delivery code (delivery.sql). */
import { sqlFile } from '../../sql-file.ts'
import { moveBuiltinSql } from '../builtins.ts'

const routines = ['FUNCTION pg_catalog.pg_notify(text, text) RETURNS void', 'PROCEDURE allwrite.notify(text, text)']

export const notifySql = [
  moveBuiltinSql('pg_notify', 'text, text'),
  ...routines.map((routine) => sqlFile('catalog/sql/notify/notify.sql', { routine })),
  sqlFile('catalog/sql/notify/delivery.sql'),
].join('')
