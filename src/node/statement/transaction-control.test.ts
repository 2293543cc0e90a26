import assert from 'node:assert/strict'
import { before, test } from 'node:test'
import { loadParser } from '../parser/parser.ts'
import { nameCalled, readTransactionControl, renameCall, instrumentBody } from './transaction-control.ts'

before(loadParser)

const same = (): undefined => undefined
const reopen = 'CALL allwrite.apply_read_only_default(false); CALL allwrite.open_transaction();'

test('COMMIT and ROLLBACK are recognized only as statements', () => {
  const ends = (code: string): boolean => readTransactionControl(code).ends
  assert.equal(ends('begin insert into t values (1); commit; end'), true)
  assert.equal(ends('begin loop update t set a = 1; Rollback And Chain; end loop; end'), true)
  assert.equal(ends('begin if x then commit; end if; end'), true)
  assert.equal(ends("begin perform 'é\u0001\f'; commit; end"), true)
  assert.equal(
    ends("declare commit int; begin commit := 1; raise notice 'commit;'; /* commit; */ end -- commit;"),
    false,
  )
  assert.equal(ends('begin select commit into x from t; perform rollback(1); end'), false)
  assert.equal(ends('nothing that PostgreSQL could read: "'), false)
})

test('the procedure names that a body calls are returned as written', () => {
  const { calls } = readTransactionControl(
    'begin call p(1); CALL "S"."Odd name" (x); if a then call pg_temp.q(); end if; perform call(1); end',
  )
  assert.deepEqual(calls, ['p', '"S"."Odd name"', 'pg_temp.q'])
})

test('an instrumented copy opens each of its transactions and keeps the line numbers', () => {
  const code = `#variable_conflict use_column
<<main>>
declare i int;
begin
  for i in 1..3 loop
    insert into t values ('é', i);
    commit; -- done
    set transaction isolation level repeatable read; call s.next(i);
  end loop;
exception when others then null;
end;
`
  assert.equal(
    instrumentBody(code, (called) => (called === 's.next' ? { name: '"twin of s".next', schema: 'twin' } : undefined)),
    `#variable_conflict use_column
BEGIN CALL allwrite.open_transaction(); <<main>>
declare i int;
begin
  for i in 1..3 loop
    insert into t values ('é', i);
    commit; SET TRANSACTION READ WRITE; -- done
    set transaction isolation level repeatable read; ${reopen} CALL allwrite.check_call('["s.next"]', 'twin'); call "twin of s".next(i);
  end loop;
exception when others then null;
end; END
`,
  )
  assert.equal(
    instrumentBody('begin rollback; end', same),
    `BEGIN CALL allwrite.open_transaction(); begin rollback; SET TRANSACTION READ WRITE; ${reopen} end; END`,
  )
})

test('nested DO blocks are instrumented too', () => {
  const code =
    "begin do 'begin call p($x$y$x$); end'; do language plpgsql $$ begin commit; raise notice 'it''s'; end $$; end"
  assert.deepEqual(readTransactionControl(code), { ends: true, calls: ['p'] })
  assert.deepEqual(readTransactionControl("begin do 'begin call p(); end'; end"), { ends: false, calls: ['p'] })
  const open = 'CALL allwrite.open_transaction();'
  assert.equal(
    instrumentBody(code, (called) => ({ name: `twin.${called}`, schema: 'twin' })),
    `BEGIN ${open} begin do 'BEGIN ${open} begin CALL allwrite.check_call(''["p"]'', ''twin''); call twin.p($x$y$x$); end; END'; do language plpgsql ` +
      `' BEGIN ${open} begin commit; SET TRANSACTION READ WRITE; ${reopen} raise notice ''it''''s''; end; END '; end; END`,
  )
})

test('renaming a CALL leaves its arguments unchanged', () => {
  const source = "/* why */ call public.p ('p (', x => $1) -- so"
  assert.equal(nameCalled(source), 'public.p')
  assert.equal(renameCall(source, 'twin.p'), "/* why */ call twin.p ('p (', x => $1) -- so")
})
