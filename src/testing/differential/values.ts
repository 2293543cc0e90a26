/**
 * Awkward values of every built-in type. generate.pg.test.ts checks the list against `pg_type`.
 *
 * @module
 */
import pg from 'pg'
import type { Random } from '../../core/testing/random.ts'
import type { Fixture } from './fixtures.ts'
import type { Value } from './model.ts'

export interface Samples {
  /** The column type. */
  readonly type: string
  /** SQL expressions of that type. */
  readonly values: readonly string[]
  /** The object that the type or the values need. */
  readonly fixture?: Fixture
}

const literals = (type: string, ...texts: readonly string[]): Samples => ({
  type,
  values: texts.map((text) => `${pg.escapeLiteral(text).trim()}::${type}`),
})

const computed = (type: string, ...values: readonly string[]): Samples => ({ type, values })

const strings = ['', ' a ', 'NULL', '\\N', '\\.', `'"{a,b}"(,)`, 'a\tb\r\nc\\', 'e\u0301 é 😀', '\u0001\u007f']
// Every NaN is positive, because a NaN is replicated without its sign (ADR 87).
const floats = ['0', '-0', 'NaN', 'Infinity', '-Infinity', '0.1', '1.17549435e-38', '16777217']
const timestamps = ['infinity', '-infinity', '4713-01-02 00:00 BC', '294276-12-30 23:59:59.999999', '2020-03-04 05:06']

const builtIn: readonly Samples[] = [
  literals('bool', 't', 'f'),
  literals('int2', '-32768', '32767', '0'),
  literals('int4', '-2147483648', '2147483647', '0'),
  literals('int8', '-9223372036854775808', '9223372036854775807', '9007199254740993'),
  literals('float4', ...floats, '3.4028235e38', '1e-45'),
  literals('float8', ...floats, '1.7976931348623157e308', '5e-324', '0.30000000000000004'),
  literals('numeric', '1.0', '1.00', '0.000', 'NaN', '-Infinity', '1e-300', '-1e300'),
  literals('money', '-92233720368547758.08', '92233720368547758.07', '0.01'),
  literals('text', ...strings),
  literals('varchar', ...strings),
  literals('bpchar', 'a', 'a  ', ...strings),
  literals('name', 'é'.repeat(40), ...strings),
  literals('refcursor', ...strings),
  literals('"char"', '', 'a', '\\', '\\377', ' '),
  literals('bytea', '', '\\x00', '\\x5c2e0a', '\\xff00fe27'),
  literals('bit', '0', '1'),
  literals('varbit', '', '0', '00', '101010101'),
  literals('date', 'infinity', '-infinity', '4713-01-01 BC', '5874897-12-31', '0001-01-01', '2020-03-04'),
  literals('time', '24:00', '00:00', '23:59:59.999999'),
  literals('timetz', '24:00-15:59', '00:00+15:59:59', '12:00+01', '11:00+00'),
  literals('timestamp', ...timestamps),
  literals('timestamptz', ...timestamps, '1883-11-18 12:00:00-04:56:02', '2021-10-31 00:30+00'),
  literals(
    'interval',
    '1 day',
    '24:00',
    '1 mon',
    '30 days',
    '-1 year +2 days -00:00:00.000001',
    'infinity',
    '-178000000 years',
    'PT-2562047788H',
  ),
  literals('uuid', '00000000-0000-0000-0000-000000000000', 'ffffffff-ffff-ffff-ffff-ffffffffffff'),
  literals('json', 'null', ' { "a" : 1, "a" : 2.50 } ', '"\\u0000"', '[1e400,\n"\\ud83d\\ude00"]'),
  literals('jsonb', 'null', '1.0', '1.00', '{"": [], "é": {"\\"": -0.0}}', '"\\\\N\\n"'),
  literals(
    'jsonpath',
    '$',
    'strict $."a b"[*] ? (@ > 1.50 && @ like_regex "\\\\d" flag "i")',
    '(1).type()',
    '$.**{2 to last}',
  ),
  literals('xml', '<a/>', '', 'text &amp; <b>é</b>', '<!DOCTYPE a><a>\r\n</a>', '<![CDATA[<]]>'),
  literals('inet', '0.0.0.0/0', '192.0.2.1/24', '::ffff:192.0.2.1', '::/0'),
  literals('cidr', '0.0.0.0/0', '192.0.2.1/32', '2001:db8::/33'),
  literals('macaddr', '00:00:00:00:00:00', 'ff:ff:ff:ff:ff:ff'),
  literals('macaddr8', '08:00:2b:01:02:03', 'ff:ff:ff:ff:ff:ff:ff:ff'),
  literals('point', '(0,-0)', '(NaN,Infinity)', '(0.1,0.30000000000000004)', '(0.1,0.3)'),
  literals('line', '{1,-1,0}', '{2,-2,0}', '[(0,0),(0.1,0.7)]', '{NaN,1,NaN}'),
  literals('lseg', '[(0,0),(0,0)]', '[(1e300,-0),(NaN,0.1)]'),
  literals('box', '(1,1),(0,0)', '(3,3),(2,2)', '(0,-0),(-0,0)', '(NaN,1),(2,Infinity)'),
  literals('path', '[(0,0),(1,1)]', '((0,0),(1,1))', '((0.1,NaN))'),
  literals('polygon', '((0,0))', '((0,0),(1,1),(1,0))', '((1,1),(1,0),(0,0))'),
  literals('circle', '<(0,0),1>', '<(5,5),1>', '<(0.1,-0),0>', '<(0,0),NaN>'),
  literals('tsvector', '', `'a b':1A,16383 'it''s' '\\\\'`, 'é:3C'),
  literals('tsquery', '', `!a & (b | 'c d':*AB)`, 'a <2> (b <-> c)', '!!a'),
  literals('int4range', 'empty', '(,)', '(1,5]', '[-2147483648,2147483647)'),
  literals('int8range', 'empty', '(,0]', '[9223372036854775806,)'),
  literals('numrange', 'empty', '[1.0,2)', '[1.00,2.0)', '(-Infinity,NaN]'),
  literals('daterange', 'empty', '[-infinity,infinity]', '(,)', '[0001-01-01 BC,2020-03-04]'),
  literals('tsrange', 'empty', '(-infinity,2020-03-04 05:06:07.000001]', '(,infinity)'),
  literals('tstzrange', 'empty', '[1883-01-01 00:00+00,2020-03-04 05:06+05:45)', '(,)'),
  literals('int4multirange', '{}', '{(,)}', '{[1,2],[5,)}'),
  literals('int8multirange', '{}', '{(,0),(0,)}'),
  literals('nummultirange', '{}', '{[1.0,1.00],(2,NaN)}'),
  literals('datemultirange', '{}', '{[-infinity,2020-03-04),[2020-04-03,infinity]}'),
  literals('tsmultirange', '{}', '{[2020-03-04 05:06,2020-04-03 00:00]}'),
  literals('tstzmultirange', '{}', '{(,2020-03-04 05:06-03:30]}'),
  literals('oid', '0', '4294967295'),
  literals('xid', '0', '4294967295'),
  literals('cid', '0', '4294967295'),
  literals('xid8', '0', '18446744073709551615'),
  literals('pg_lsn', '0/0', 'FFFFFFFF/FFFFFFFF'),
  literals('pg_snapshot', '1:1:', '10:20:10,14,15'),
  literals('txid_snapshot', '1:1:', '10:20:10,14,15'),
  literals('int2vector', '1', '-32768 0 32767'),
  literals('oidvector', '0', '23 4294967295'),
  literals('aclitem', '=r/postgres', 'app=a*r*w/postgres', 'app=/app'),
  { ...literals('regclass', '-', 'pg_class', 'named', '4000000000'), fixture: 'named' },
  { ...literals('regtype', '-', '"char"', 'bit', 'char', 'named[]', '4000000000'), fixture: 'named' },
  { ...literals('regproc', '-', 'now', 'one'), fixture: 'one' },
  { ...literals('regprocedure', '-', 'abs(int)', 'one()'), fixture: 'one' },
  literals('regoper', '0', '||/'),
  literals('regoperator', '0', '+(int,int)', '-(NONE,int8)'),
  literals('regconfig', 'simple', 'german'),
  literals('regdictionary', 'simple', 'german_stem'),
  literals('regcollation', '-', '"C"', '"default"'),
  literals('regnamespace', '-', 'h', 'pg_catalog'),
  literals('regrole', '-', 'app', 'pg_monitor'),
]

/** The built-in types that a permanent table cannot store. */
export const rejectedTypes: readonly string[] =
  'gtsvector pg_brin_bloom_summary pg_brin_minmax_multi_summary pg_dependencies pg_mcv_list pg_ndistinct pg_node_tree tid'.split(
    ' ',
  )

/** Samples by generator name. */
export const samples: Readonly<Record<string, Samples>> = {
  ...Object.fromEntries(builtIn.map((one) => [one.type.replaceAll('"', ''), one])),
  'padded-char': literals('char(4)', '', 'a', 'é é'),
  'rounded-numeric': literals('numeric(5,-2)', '149', '-9999949', 'NaN'),
  'interval-fields': literals('interval day to second(1)', '1 2:03:04.56', '-1 mon'),
  enum: { ...literals('mood', 'sad', '', 'NULL', 'so, "so"', 'é'), fixture: 'mood' },
  domain: { ...literals('positive', '1.0', '1.00', 'NaN'), fixture: 'positive' },
  composite: { ...literals('pair', '(,)', '(-0,{})', '(NaN,"{NULL,""NULL"",""a b""}")'), fixture: 'pair' },
  'user-range': { ...literals('span', 'empty', '["",")")', '(" ",)'), fixture: 'span' },
  // The text output of the following values does not determine what is stored.
  'xml-declaration': literals(
    'xml',
    '<?xml version="1.0" encoding="UTF-8"?>\n<a/>',
    `<?xml version='1.0' standalone='yes'?><a/>`,
    '\n<a/>',
  ),
  'nested-xml': {
    ...computed('letter', `ROW('<?xml version="1.0"?><a/>', 1)::letter`, 'ROW(NULL, NULL)::letter'),
    fixture: 'letter',
  },
  'nested-tsquery': literals('tsquery', 'a & (b & c)', 'a | (b | c)'),
  'overloaded-regproc': computed('regproc', `'abs(int)'::regprocedure::regproc`),
  'overloaded-regoper': computed('regoper', `'+(int,int)'::regoperator::regoper`),
  'empty-vector': literals('int2vector', ''),
}

const unordered = new Set(
  'json jsonpath xml point line lseg box path polygon circle xid cid refcursor pg_snapshot txid_snapshot aclitem letter'.split(
    ' ',
  ),
)

/** Returns true if the type has a B-tree operator class. */
export const isOrdered = ({ type }: Samples): boolean => !unordered.has(type)

/** Returns samples of the array type: empty, with nulls, with two dimensions and with a lower bound other than 1. */
export const arraysOf = (element: Samples): Samples => {
  const type = `${element.type}[]`
  const arrays = element.values.map((value) => `ARRAY[${value}, NULL]::${type}`)
  const shifted = `array_fill(${element.values.at(-1)}, '{1,2}', '{-1,0}')::${type}`
  return { ...element, type, values: [`'{}'::${type}`, shifted, ...arrays] }
}

/** Returns a column value that alternates between two of the expressions. */
export const oneOf =
  (values: readonly string[]): Value =>
  (id: string, random: Random) => {
    const [first, second] = [random.pick(values), random.pick(values)]
    return first === second ? first : `CASE WHEN ${id} % 3 = 0 THEN ${first} ELSE ${second} END`
  }
