/** The SQL of this folder, and what it and the agent both name. */
import { sqlFile } from '../../catalog/sql-file.ts'
import { moveAway } from '../../catalog/sql/builtins.ts'
import { drawingOf } from './drawing.ts'

/** Begins a question about setval(). */
export const aboutSetval = 'setval'
/** Begins a question for more values. */
export const aboutRoom = 'room'

/** Before all else, each in a transaction of its own. */
export const sequenceCatalogSteps = ['catalog', 'view-oid'].map((name) => sqlFile(`features/sequences/${name}.sql`))

export const sequencesSql = [
  moveAway('setval', 'regclass, bigint'),
  moveAway('setval', 'regclass, bigint, boolean'),
  sqlFile('features/sequences/setval.sql'),
  sqlFile('features/sequences/ranges.sql'),
  sqlFile('features/sequences/numbering.sql', { drawing: drawingOf('postgresql') }),
  sqlFile('features/sequences/standing.sql', { aboutSetval }),
  sqlFile('features/sequences/room.sql', { aboutRoom }),
  sqlFile('features/sequences/views.sql'),
].join('\n')
