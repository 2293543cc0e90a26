/**
 * The shapes of table `t`. A history combines one layout, one key, some column types and some traits.
 *
 * @module
 */
import { hash } from 'node:crypto'
import { setLocalZone } from './fixtures.ts'
import type { Column, Context, Generator, Table } from './model.ts'
import { arraysOf, isOrdered, oneOf, samples, type Samples } from './values.ts'

export interface Parts {
  readonly columns?: readonly Column[]
  readonly constraints?: readonly string[]
  /** The partition key, and the columns that it adds to every unique constraint. */
  readonly partitionBy?: { readonly key: string; readonly columns: readonly string[] }
  /** Tables that hold rows of `t` but have no primary key of their own. */
  readonly leaves?: readonly string[]
  /** Runs after CREATE TABLE. */
  readonly after?: readonly string[]
  /** Runs after the first rows have been inserted. */
  readonly afterRows?: readonly string[]
  /** Runs last, as a superuser. */
  readonly admin?: readonly string[]
  readonly settings?: readonly string[]
}

export interface ShapeContext extends Context {
  /** Returns the column list of a unique constraint, including the partition key's columns. */
  readonly unique: (...columns: readonly string[]) => string
  /** Picks samples of a type that has a B-tree operator class. */
  readonly ordered: () => Samples
}

export interface Shape extends Generator {
  readonly make: (context: ShapeContext) => Parts
}

type Shapes = Readonly<Record<string, Shape>>

const partitions = (bounds: readonly string[], parent = 't'): Pick<Required<Parts>, 'after' | 'leaves'> => ({
  after: bounds.map((bound, i) => `CREATE TABLE ${parent}_${i} PARTITION OF ${parent} ${bound}`),
  leaves: bounds.map((_, i) => `${parent}_${i}`),
})

const hashBounds = [0, 1, 2].map((remainder) => `FOR VALUES WITH (MODULUS 3, REMAINDER ${remainder})`)
const byId = (method: string): Parts => ({ partitionBy: { key: `${method} (id)`, columns: ['id'] } })

export const layouts: Shapes = {
  heap: { weight: 6, make: () => ({}) },
  'range-partitions': {
    make: () => ({
      ...byId('RANGE'),
      ...partitions(['FOR VALUES FROM (MINVALUE) TO (7)', 'FOR VALUES FROM (7) TO (1000000)', 'DEFAULT']),
    }),
  },
  'list-partitions': {
    make: () => ({
      columns: [{ name: 'part', definition: 'text NOT NULL', value: oneOf([`'a'`, `''`, `'é'`]) }],
      partitionBy: { key: 'LIST (part)', columns: ['part'] },
      ...partitions([`FOR VALUES IN ('a')`, `FOR VALUES IN ('')`, 'DEFAULT']),
    }),
  },
  subpartitions: {
    make: () => {
      const { after, leaves } = partitions(hashBounds, 't_all')
      return {
        ...byId('RANGE'),
        leaves,
        after: ['CREATE TABLE t_all PARTITION OF t DEFAULT PARTITION BY HASH (id)', ...after],
      }
    },
  },
  // The attached partition has a dropped column, so its attribute numbers differ from those of `t`.
  'attached-partition': {
    make: () => ({
      ...byId('RANGE'),
      leaves: ['t_0', 't_1'],
      after: [
        'CREATE TABLE t_0 PARTITION OF t FOR VALUES FROM (MINVALUE) TO (7)',
        'CREATE TABLE t_1 (gone int, LIKE t INCLUDING CONSTRAINTS INCLUDING GENERATED)',
        'ALTER TABLE t_1 DROP gone',
        'ALTER TABLE t ATTACH PARTITION t_1 DEFAULT',
      ],
    }),
  },
  'hash-by-enum': {
    make: ({ use }) => ({
      columns: [
        {
          name: 'label',
          definition: `${use('mood')} NOT NULL`,
          fixed: true,
          value: (id) => `('{sad,glad,é,"so, \\"so\\""}'::mood[])[1 + ${id} % 4]`,
        },
      ],
      partitionBy: { key: 'HASH (label)', columns: ['label'] },
      ...partitions(hashBounds),
    }),
  },
  inheritance: {
    make: ({ identify }) => ({
      after: [`CREATE TABLE t_child (extra text DEFAULT 'x') INHERITS (t)`, ...identify('t_child')],
    }),
  },
}

const primaryKey = (columns: string, options = ''): Parts => ({
  constraints: [`CONSTRAINT t_key PRIMARY KEY (${columns})${options}`],
})

export const keys: Shapes = {
  'primary-key': { weight: 4, make: ({ unique }) => primaryKey(unique('id')) },
  'no-key': { weight: 2, make: () => ({}) },
  'composite-key': {
    weight: 2,
    make: ({ unique, ordered, use }) => {
      const { type, values, fixture } = ordered()
      if (fixture !== undefined) use(fixture)
      return { ...primaryKey(unique('k', 'id')), columns: [{ name: 'k', definition: type, value: oneOf(values) }] }
    },
  },
  'collated-key': {
    make: ({ unique, random }) => ({
      ...primaryKey(unique('k', 'id')),
      columns: [
        {
          name: 'k',
          definition: `text COLLATE ${random.pick(['"C"', 'pg_unicode_fast', 'unicode'])}`,
          value: oneOf([`'a'`, `'A'`, `'ß'`]),
        },
      ],
    }),
  },
  'deferrable-key': {
    make: ({ unique, random }) =>
      primaryKey(unique('id'), random.pick([' DEFERRABLE', ' DEFERRABLE INITIALLY DEFERRED'])),
  },
  'unique-key': { make: ({ unique }) => ({ constraints: [`CONSTRAINT t_key UNIQUE (${unique('id')})`] }) },
  'nullable-key': {
    make: ({ unique, random }) => ({
      columns: [{ name: 'k', definition: 'int', value: oneOf(['NULL::int', '1']) }],
      constraints: [`CONSTRAINT t_key UNIQUE ${random.pick(['', 'NULLS NOT DISTINCT '])}(${unique('id', 'k')})`],
    }),
  },
  // The key is stored out of line, so an UPDATE does not send it as part of the new row.
  'toasted-key': {
    weight: 0.5,
    make: ({ unique }) => ({
      ...primaryKey(unique('id', 'k')),
      columns: [
        {
          name: 'k',
          definition: 'text STORAGE EXTERNAL',
          fixed: true,
          value: (id) => `repeat('k', CASE WHEN ${id} < 9 THEN 2200 ELSE 1 END)`,
        },
      ],
    }),
  },
}

/** Returns true if `t` has a primary key that can be its replica identity. */
export const hasPrimaryKey = ({ has }: Pick<Table, 'has'>): boolean =>
  ['primary-key', 'composite-key', 'collated-key', 'toasted-key'].some(has)

export const columnTypes: Shapes = Object.fromEntries(
  Object.entries(samples).map(([name, element]): [string, Shape] => [
    name,
    {
      make: ({ random, use }) => {
        const { type, values, fixture } =
          random.chance(0.25) && !element.type.endsWith('vector') ? arraysOf(element) : element
        if (fixture !== undefined) use(fixture)
        const column = `c_${name.replaceAll('-', '_')}`
        return {
          columns: [{ name: column, definition: type, value: oneOf([...values, `NULL::${type}`]) }],
          after: isOrdered(element) && random.chance(0.2) ? [`CREATE INDEX ON t (${column})`] : [],
        }
      },
    },
  ]),
)

const column = (one: Column): Parts => ({ columns: [one] })
export const isHeap = ({ isPartitioned, has }: Table): boolean => !isPartitioned && !has('inheritance')
/** Unlike a rollback, a backtrack evaluates the constraints and expressions of the rows that it restores. */
const isNeverBacktracked = ({ has }: Table): boolean => !has('backtrack')
const everyChange = 'INSERT OR UPDATE OR DELETE'

const eventTrigger = (event: string, fixture: 'audit_drop' | 'audit_command'): Shape => ({
  make: ({ use }) => ({ admin: [`CREATE EVENT TRIGGER on_${event} ON ${event} EXECUTE FUNCTION h.${use(fixture)}()`] }),
})

export const traits: Shapes = {
  // Writes supply the values, because those of a sequence depend on which nodes use it.
  identity: {
    weight: 2,
    fits: ({ has }) => !has('inheritance'),
    make: () =>
      column({ name: 'seq', definition: 'bigint GENERATED ALWAYS AS IDENTITY', fixed: true, value: (id) => id }),
  },
  'stored-column': {
    make: () => column({ name: 'stored', definition: 'bigint GENERATED ALWAYS AS (id::bigint + n) STORED' }),
  },
  'stored-by-setting': {
    make: ({ use }) => ({
      ...column({ name: 'by_setting', definition: `bigint GENERATED ALWAYS AS (${use('shifted')}(id)) STORED` }),
      settings: ['SET app.shift = 5'],
    }),
  },
  // docs/sql-reference.md and docs/backtrack.md list the limits of virtual columns.
  'virtual-column': {
    fits: (table) => hasPrimaryKey(table) && !table.has('inheritance') && !table.has('backtrack'),
    make: () => column({ name: 'virtual', definition: 'bigint GENERATED ALWAYS AS (-id) VIRTUAL' }),
  },
  'not-null-domain': {
    weight: 2,
    make: ({ use }) => column({ name: 'needed', definition: use('required'), value: oneOf([`'a'`, `''`]) }),
  },
  toast: {
    weight: 2,
    make: ({ random }) =>
      column({
        name: 'big',
        definition: `text ${random.pick(['STORAGE EXTERNAL', 'STORAGE EXTENDED', 'COMPRESSION lz4'])}`,
        value: (id, values) =>
          `repeat(md5('${values.int(9)}'), CASE WHEN ${id} < 9 THEN ${values.pick([100, 9000])} ELSE 1 END)`,
      }),
  },
  'second-unique': {
    make: ({ unique }) => ({
      ...column({ name: 'u', definition: 'text', value: (id, values) => `${id} || '/${values.int(1e6)}'` }),
      constraints: [`UNIQUE (${unique('u')})`],
    }),
    fits: ({ hasArbiter }) => hasArbiter,
  },
  exclusion: {
    fits: (table) => isHeap(table) && table.has('primary-key'),
    make: () => ({ constraints: [`EXCLUDE USING gist (int4range(id, id, '[]') WITH &&)`] }),
  },
  collation: {
    make: () =>
      column({ name: 'word', definition: 'text COLLATE pg_unicode_fast', value: oneOf([`'ß'`, `'SS'`, `'ǅ'`]) }),
  },
  'not-valid-check': {
    fits: isNeverBacktracked,
    make: () => ({ afterRows: ['ALTER TABLE t ADD CONSTRAINT unchecked CHECK (id <> 11) NOT VALID'] }),
  },
  'not-valid-domain': {
    make: ({ use }) => ({
      ...column({
        name: 'legacy',
        definition: use('positive'),
        fixed: true,
        value: (id) => `CASE WHEN ${id} = 11 THEN 11 ELSE 1 END`,
      }),
      afterRows: ['ALTER DOMAIN positive ADD CONSTRAINT unchecked CHECK (VALUE <> 11) NOT VALID'],
    }),
    fits: ({ has }) => !has('domain') && !has('composite-key') && !has('backtrack'),
  },
  'large-check': {
    make() {
      // PostgreSQL would move a definition of this size to a TOAST table.
      const codes = Array.from({ length: 250 }, (_, at) => `'${hash('md5', String(at)).slice(0, 8)}'`)
      return { constraints: [`CONSTRAINT a_large CHECK (n::text NOT IN (${codes.join(', ')}))`] }
    },
  },
  'check-by-setting': {
    make: ({ use }) => ({ constraints: [`CHECK (${use('shifted')}(id) > id)`], settings: ['SET app.shift = 5'] }),
  },
  'expression-index': {
    make: () => ({ after: ['CREATE INDEX ON t ((id % 5 + n)) WHERE n > 2', 'CREATE INDEX ON t USING hash (n)'] }),
  },
  'function-index': { make: ({ use }) => ({ after: [`CREATE INDEX ON t (${use('twice')}(id))`] }) },
  'index-by-setting': {
    weight: 2,
    make: ({ use }) => ({
      after: [`CREATE INDEX ON t (${use('local_hour')}(id))`],
      settings: [setLocalZone],
    }),
  },
  'index-by-view': {
    make: ({ use }) => ({ after: [`CREATE INDEX ON t (${use('viewed_local_hour')}(id))`], settings: [setLocalZone] }),
  },
  'index-by-table': { make: ({ use }) => ({ after: [`CREATE INDEX ON t (${use('by_table')}(id))`] }) },
  'index-by-role': {
    fits: isNeverBacktracked,
    make: ({ use }) => ({ after: [`CREATE INDEX ON t (${use('by_role')}(id))`] }),
  },
  'writing-check': {
    fits: isNeverBacktracked,
    make: ({ use }) => ({ constraints: [`CHECK (${use('logged')}(id))`] }),
  },
  'writing-check-by-view': {
    fits: isNeverBacktracked,
    make: ({ use }) => ({ constraints: [`CHECK (${use('logged_by_view')}(id))`] }),
  },
  'writing-domain': {
    fits: isNeverBacktracked,
    make: ({ use }) => column({ name: 'noted', definition: use('logged_number'), value: (id) => id }),
  },
  'writing-index': {
    fits: isNeverBacktracked,
    make: ({ use }) => ({ after: [`CREATE INDEX writing ON t (${use('logged_once')}(id))`] }),
  },
  'writing-stored-column': {
    fits: isNeverBacktracked,
    make: ({ use }) =>
      column({ name: 'by_writer', definition: `bigint GENERATED ALWAYS AS (${use('logged_once')}(id)) STORED` }),
  },
  'before-trigger': {
    make: ({ use }) => ({
      after: [
        `CREATE TRIGGER adjust BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION ${use('adjust_row')}()`,
      ],
    }),
  },
  'after-trigger': {
    make: ({ use }) => ({
      after: [`CREATE TRIGGER audit AFTER ${everyChange} ON t FOR EACH ROW EXECUTE FUNCTION ${use('audit_row')}()`],
    }),
  },
  'deferred-trigger': {
    make: ({ use }) => ({
      afterRows: [
        `CREATE CONSTRAINT TRIGGER late AFTER ${everyChange} ON t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION ${use('audit_row')}()`,
      ],
    }),
  },
  'statement-trigger': {
    make: ({ use }) => ({
      after: [
        `CREATE TRIGGER total AFTER UPDATE ON t REFERENCING NEW TABLE AS changed EXECUTE FUNCTION ${use('audit_statement')}()`,
      ],
    }),
  },
  'cascading-child': {
    fits: ({ has }) => has('primary-key') && !has('list-partitions') && !has('hash-by-enum') && !has('inheritance'),
    make: ({ random }) => ({
      afterRows: [
        `CREATE TABLE lines (line int PRIMARY KEY, id int REFERENCES t ON UPDATE CASCADE ON DELETE ${random.pick(['CASCADE', 'SET NULL'])})`,
        'INSERT INTO lines SELECT id, id FROM t',
      ],
    }),
  },
  owner: { weight: 3, make: () => ({ settings: ['SET ROLE app'] }) },
  'column-privileges': {
    make: () => ({
      settings: ['SET ROLE app'],
      afterRows: ['REVOKE UPDATE ON t FROM app', 'GRANT UPDATE (n) ON t TO app'],
    }),
  },
  'forced-row-security': {
    weight: 2,
    make: ({ use, random }) => ({
      settings: ['SET app.admin = on', 'SET ROLE app'],
      afterRows: random
        .pick([['t'], [use('kinds')], ['t', 'kinds']])
        .flatMap((table) => [
          `ALTER TABLE ${table} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY`,
          `CREATE POLICY admin ON ${table} USING (current_setting('app.admin', true) = 'on')`,
        ]),
    }),
  },
  'drop-event-trigger': { ...eventTrigger('sql_drop', 'audit_drop'), weight: 2 },
  'command-event-trigger': eventTrigger('ddl_command_end', 'audit_command'),
  'rewrite-event-trigger': eventTrigger('table_rewrite', 'audit_command'),
}
