/** An operator's tasks in the web console, done in a browser against a real cluster. */
import assert from 'node:assert/strict'
import { appendFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, describe, test } from 'node:test'
import type { Client } from 'pg'
import type { Locator, Page } from 'playwright-core'
import { goTo, logIn, needsBrowser, startBrowser, type Tab, type TestBrowser } from '#testing/browser.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { until } from '#testing/wait.ts'

const markup = '<img src=x onerror=alert(1)>'
const markedTable = `"${markup}"`

const rowWith = (page: Page, table: string, text: string): Locator =>
  page.getByRole('table', { name: table, exact: true }).getByRole('row').filter({ hasText: text }).first()

const assertNoMarkup = async (page: Page): Promise<void> => assert.equal(await page.locator('main img').count(), 0)

async function confirm(page: Page, label: string): Promise<void> {
  const dialog = page.getByRole('dialog')
  await dialog.getByRole('button', { name: label, exact: true }).click()
  await dialog.waitFor({ state: 'detached' })
}

describe('the web console in a browser', { skip: needsCluster || needsBrowser }, () => {
  let cluster: Cluster
  let browser: TestBrowser
  let consoleUrl: string

  const connect = async (node: number): Promise<Client & AsyncDisposable> => {
    const client = await cluster.connect(node)
    await client.query("set allwrite.consistency = 'cluster'")
    return Object.assign(client, { [Symbol.asyncDispose]: () => client.end() })
  }
  const openByLink = async (title: string): Promise<Tab> => {
    const tab = await browser.open((await cluster.command(['console'])).trim())
    await goTo(tab.page, title)
    return tab
  }

  before(async () => {
    cluster = await startCluster({ nodes: 2, room: 1, args: ['--backtrack-window', '1h'] })
    browser = await startBrowser()
    consoleUrl = new URL('/console/', await cluster.command(['console'])).href
    await using client = await connect(1)
    await client.query(`create table ${markedTable} (id text primary key, note text)`)
    await client.query('create table items (id int primary key, name text, price int)')
    await client.query("create role watcher login password 'watching' in role pg_monitor")
    await client.query("create role shop login password 'shopping'")
    await (await connect(2)).end()
  })
  after(async () => {
    await browser?.[Symbol.asyncDispose]()
    await cluster?.[Symbol.asyncDispose]()
  })

  test('a superuser logs in with a password, stays logged in after a reload, and logs out', async () => {
    await using tab = await browser.open(consoleUrl)
    const { page } = tab
    await logIn(page, 'postgres', 'wrong')
    await page.getByRole('alert').waitFor()
    await logIn(page, 'postgres', decodeURIComponent(new URL(cluster.url).password))
    await page.getByLabel('Cluster health').getByText('Healthy').waitFor()
    await page.getByRole('region', { name: 'Warnings' }).getByText('allwrite backup').waitFor()
    await page.reload()
    await page.getByRole('button', { name: 'Log out' }).click()
    await page.getByLabel('Password').waitFor()
    assert.equal((await page.request.get(`${consoleUrl}api/overview`)).status(), 401)
  })

  test('a one-time link works once, and leaves no token in the address bar', async () => {
    const link = (await cluster.command(['console'])).trim()
    await using first = await browser.open(link)
    await first.page.getByLabel('Node n1').waitFor()
    assert.equal(first.page.url(), `${consoleUrl}#/`)
    await using second = await browser.open(link)
    await second.page.getByRole('alert').waitFor()
    await second.page.getByLabel('Password').waitFor()
  })

  test('a role without rights gets nothing', async () => {
    await using tab = await browser.open(`${consoleUrl}#/sessions`)
    const { page } = tab
    await logIn(page, 'shop', 'shopping')
    await page.getByRole('alert').waitFor()
    assert.equal(await page.getByRole('navigation').count(), 0)
    for (const route of ['overview', 'stream', 'history', 'events', 'conflicts', 'sessions', 'statements', 'timeline'])
      assert.equal((await page.request.get(`${consoleUrl}api/${route}`)).status(), 401, route)
  })

  test('a provoked conflict is listed with its table, key and nodes, and markup in them stays text', async () => {
    await using loser = await connect(1)
    await using winner = await connect(2)
    await loser.query(`insert into ${markedTable} values ($1, 'new')`, [`key ${markup}`])
    await loser.query('begin isolation level repeatable read')
    await loser.query(`update ${markedTable} set note = 'lost'`)
    await winner.query(`update ${markedTable} set note = 'won'`)
    await assert.rejects(loser.query('commit'), { code: '40001' })

    await using tab = await openByLink('Conflicts')
    const { page } = tab
    await rowWith(page, 'Conflicts by table', markup).waitFor()
    assert.match(await rowWith(page, 'Recent conflicts', `key ${markup}`).innerText(), /n1 lost to n2/)
    await page
      .getByRole('figure', { name: /^By node pair/ })
      .getByText('n1 lost to n2')
      .waitFor()
    await assertNoMarkup(page)
  })

  test('a member of pg_monitor can look, but cannot act and sees no row values', async () => {
    await using client = await connect(2)
    await client.query("select 'private value' as probe")
    await using tab = await browser.open(consoleUrl)
    const { page } = tab
    await logIn(page, 'watcher', 'watching')
    await goTo(page, 'Conflicts')
    await rowWith(page, 'Recent conflicts', markup).waitFor()
    assert.doesNotMatch(await page.locator('main').innerText(), /key </)
    await goTo(page, 'Sessions')
    assert.doesNotMatch(await rowWith(page, 'Sessions', 'as probe').innerText(), /private value|Terminate/)
    await goTo(page, 'Time travel')
    await page.getByText('Only superusers can backtrack').waitFor()
    assert.equal(await page.locator('main form').count(), 0)
    await goTo(page, 'Nodes')
    await rowWith(page, 'Nodes', 'n2').waitFor()
    assert.equal(await page.getByRole('button', { name: /Add node|Drain|Restart/ }).count(), 0)
  })

  test('the keyboard alone terminates a session that blocks a session on another node', async () => {
    await using blocker = await connect(2)
    await using waiter = await connect(1)
    const { rows } = await blocker.query<{ pid: number }>('select pg_backend_pid() as pid')
    const pid = rows[0]?.pid
    await blocker.query('begin')
    await blocker.query(`select pg_advisory_xact_lock(36), '${markup}'`)
    const granted = waiter.query('select pg_advisory_lock(36) as waiting')
    granted.catch(() => undefined) // if an earlier step fails, that is the error to report

    await using tab = await openByLink('Sessions')
    const { page } = tab
    await rowWith(page, 'Sessions', 'as waiting').getByText(`Waits for ${pid} on n2`).waitFor()
    await rowWith(page, 'Sessions', markup).getByText('Blocks 1 session').waitFor()
    const terminate = page.getByRole('button', { name: `Terminate session ${pid}` })
    const hasFocus = async (locator: Locator): Promise<boolean> =>
      (await locator.and(page.locator(':focus')).count()) === 1
    await until('Tab reaches the button', () => page.keyboard.press('Tab').then(() => hasFocus(terminate)))

    const dialog = page.getByRole('dialog')
    await page.keyboard.press('Enter')
    await dialog.getByText(markup).waitFor()
    await assertNoMarkup(page)
    assert(await hasFocus(dialog.getByRole('button', { name: 'Go back' })), 'the harmless button has the focus')
    await page.keyboard.press('Escape')
    await dialog.waitFor({ state: 'detached' })
    assert(await hasFocus(terminate), 'the focus returns to the button that opened the dialog')

    await page.keyboard.press('Enter')
    await dialog.waitFor()
    await page.keyboard.press('Tab')
    await page.keyboard.press('Enter')
    await page.getByText(`Terminated session ${pid} on n2`).waitFor()
    await granted
    await assert.rejects(blocker.query('select 1'))
  })

  test('cancelling a query ends the query and keeps its session', async () => {
    await using client = await connect(2)
    const cancelled = assert.rejects(client.query('select pg_sleep(600)'), { code: '57014' })
    await using tab = await openByLink('Sessions')
    await rowWith(tab.page, 'Sessions', 'pg_sleep')
      .getByRole('button', { name: /^Cancel/ })
      .click()
    await confirm(tab.page, 'Cancel query')
    await cancelled
    await client.query('select 1')
  })

  test('a wrong UPDATE is previewed, backtracked and restored again, and markup in a value stays text', async () => {
    await using writer = await connect(1)
    await using reader = await connect(2)
    const items = async (): Promise<unknown[]> => (await reader.query('select * from items order by id')).rows
    await writer.query("insert into items values (1, 'lamp', 30), (2, $1, 45)", [markup])
    const right = await items()
    await writer.query("update items set name = 'oops', price = 0")
    const wrong = await items()

    await using tab = await openByLink('Time travel')
    const { page } = tab
    const history = page.getByRole('region', { name: 'Row history' })
    await history.getByLabel('Table').fill('items')
    await history.getByLabel('Primary key: id').fill('2')
    await history.getByRole('button', { name: 'Look up' }).click()
    await rowWith(page, 'Row history', 'oops').getByRole('deletion').getByText(markup).waitFor()
    const inserted = /Position (\d+)/.exec(await rowWith(page, 'Row history', 'Insert').innerText())?.[1] ?? ''

    await page.getByRole('button', { name: 'Backtrack', exact: true }).click()
    const form = page.getByRole('region', { name: 'Backtrack', exact: true })
    await form.getByLabel('Table').fill('items')
    await form.getByLabel('Return to').selectOption('position')
    await form.getByRole('spinbutton').fill(String(Number(inserted) - 1))
    await form.getByRole('button', { name: 'Preview' }).click()
    await rowWith(page, 'Transactions to undo', '2 inserted').waitFor()
    await rowWith(page, 'Transactions to undo', '2 updated').getByRole('button').click()
    await rowWith(page, 'Row differences', '(id)=(2)').getByRole('insertion').getByText(markup).waitFor()
    await assertNoMarkup(page)
    assert.deepEqual(await items(), wrong, 'a preview changes nothing')

    await page.getByRole('button', { name: 'Backtrack…' }).click()
    await confirm(page, 'Backtrack')
    assert.deepEqual(await items(), right)
    assert.match(await rowWith(page, 'Recent backtracks', '2 updated').innerText(), /\bitems in postgres/)
    await rowWith(page, 'Recent backtracks', '2 updated').getByRole('button', { name: 'Undo' }).click()
    await confirm(page, 'Undo backtrack')
    assert.deepEqual(await items(), wrong)
  })

  test('an undo lists its conflicts, takes transactions from several searches, and skips rows only on request', async () => {
    await using client = await connect(2)
    const names = async (): Promise<unknown[]> =>
      (await client.query('select name, count(*)::int from labels group by 1 order by 2')).rows
    await client.query('create table labels (id int primary key, name text)')
    await client.query("insert into labels select generate_series(1, 40), 'right'")
    await client.query("update labels set name = 'wrong'")
    await client.query('update labels set name = $1 where id = 7', [markup])
    await client.query('delete from labels where id = 8')

    await using tab = await openByLink('Time travel')
    const { page } = tab
    const [card, dialog] = [page.getByRole('region', { name: 'Undo transactions' }), page.getByRole('dialog')]
    await page
      .getByRole('region', { name: 'Timeline' })
      .getByRole('button', { name: '40 updated in public.labels' })
      .press('Enter')
    await rowWith(page, 'Transactions', '40 updated').getByRole('checkbox', { checked: true }).waitFor()
    await card.getByRole('button', { name: 'Preview undo' }).click()
    await dialog.getByText('2 rows cannot be restored').waitFor()
    await rowWith(page, 'Rows to restore', '(id)=(7)').getByText(markup).waitFor()
    await rowWith(page, 'Rows to restore', '(id)=(8)').getByText('the row no longer exists').waitFor()
    await assertNoMarkup(page)
    assert(await dialog.getByRole('button', { name: 'Undo' }).isDisabled())
    await confirm(page, 'Go back')

    const search = async (kind: string): Promise<void> => {
      await card.getByRole('combobox', { name: 'Kind' }).selectOption(kind)
      await card.getByRole('button', { name: 'Search' }).click()
    }
    await card.getByLabel('Table', { exact: true }).fill('labels')
    await card.getByRole('combobox', { name: 'Period' }).selectOption('custom')
    await search('ddl')
    assert(await rowWith(page, 'Transactions', 'create table labels').getByRole('checkbox').isDisabled())
    await search('delete')
    await rowWith(page, 'Transactions', '1 deleted').getByRole('checkbox').check()
    await card.getByRole('button', { name: 'Preview undo' }).click()
    await dialog.getByText('1 row cannot be restored').waitFor()
    await dialog.getByLabel('Skip rows that have a conflict').check()
    await confirm(page, 'Undo')
    assert.deepEqual(await names(), [
      { name: markup, count: 1 },
      { name: 'right', count: 39 },
    ])
    await card.getByRole('button', { name: 'Show skipped rows' }).click()
    await rowWith(page, 'Skipped rows', '(id)=(7)').waitFor()
  })

  test('a killed node is shown as stopped, and returns when it is started from the console', async () => {
    await using tab = await openByLink('Overview')
    const { page } = tab
    await page.getByLabel('Node n2').getByText('Serving').waitFor()
    assert.equal(await page.getByRole('button', { name: /^Kill/ }).count(), 0, 'only the demo has Kill buttons')
    await cluster.command(['kill', 'n2'])
    await page.getByLabel('Node n2').getByText('Stopped', { exact: true }).waitFor()
    await page.getByLabel('Cluster health').getByText('1 of 2 nodes serving').waitFor()
    await page.getByRole('region', { name: 'Events' }).getByText(/n2/).first().waitFor()
    await goTo(page, 'Nodes')
    await page.getByRole('button', { name: 'Start n2', exact: true }).click()
    await confirm(page, 'Start n2')
    await goTo(page, 'Overview')
    await page.getByLabel('Node n2').getByText('Serving').waitFor()
    await page.getByLabel('Cluster health').getByText('Healthy').waitFor()
  })

  test('nodes get the writes, and are drained, restarted and added after a confirmation', async () => {
    await using tab = await openByLink('Nodes')
    const { page } = tab
    const act = async (button: string, confirmation = button): Promise<void> => {
      await page.getByRole('button', { name: button, exact: true }).click()
      await confirm(page, confirmation)
      await page.getByRole('listitem', { name: button, exact: true }).getByText('Done', { exact: true }).waitFor()
    }
    await act('Send writes to n2')
    assert.match(await cluster.command(['write-node']), /n2 is the write node of "postgres"/)
    await act('Drain n2')
    await rowWith(page, 'Nodes', 'n2').getByText('Drained').waitFor()
    await page.getByRole('button', { name: 'Drain n1', exact: true }).click()
    await page.getByRole('dialog').getByRole('button', { name: 'Drain n1', disabled: true }).waitFor()
    await page.keyboard.press('Escape')
    await goTo(page, 'Overview')
    await page.getByLabel('Cluster health').getByText('1 of 2 nodes drained').waitFor()
    await page.getByText('Action "drain" on n2 has finished').waitFor()
    await goTo(page, 'Nodes')
    await act('Undrain n2')
    const pidOfN2 = async (): Promise<unknown> => (await cluster.status())[1]?.postgresPid
    const pid = await pidOfN2()
    await act('Restart n2')
    assert.notEqual(await pidOfN2(), pid)
    await act('Add node', 'Add a node')
    await rowWith(page, 'Nodes', 'n3').getByText('Serving').waitFor()
  })

  test('a slow statement is found afterwards on Load, and on Statements without pg_stat_statements', async () => {
    await using client = await connect(2)
    await client.query(`select pg_sleep(3) as ${markedTable}`)
    await using tab = await openByLink('Load')
    const { page } = tab
    await page.getByRole('button', { name: 'Timeout: PgSleep' }).click()
    await rowWith(page, 'Top wait events', 'PgSleep').getByText('100%').waitFor()
    await page.getByRole('group', { name: 'Group by' }).getByRole('button', { name: 'Statement' }).click()
    await page.getByRole('figure').getByText(markup).waitFor()
    await assertNoMarkup(page)
    const plot = page.locator('.u-over')
    await plot.dragTo(plot, { sourcePosition: { x: 10, y: 50 }, targetPosition: { x: 100, y: 50 } })
    await page.getByText(/No (samples|load) in this period/).waitFor()
    const range = page.getByRole('group', { name: 'Time range' })
    const [dragged, draggedUrl] = [await range.textContent(), page.url()]
    await range.getByRole('button', { name: 'Zoom out' }).press('Enter')
    assert.notEqual(page.url(), draggedUrl)
    await range.getByRole('button', { name: 'Zoom in' }).press('Enter')
    await page.reload()
    assert.equal(await range.textContent(), dragged)
    await page.getByRole('button', { name: 'Now' }).click()
    await page.getByRole('figure').waitFor()
    await goTo(page, 'Statements')
    await rowWith(page, 'Top statements', 'pg_sleep(?)').waitFor()
  })

  test('the list of sessions keeps the keyboard focus if a refresh removes its button', async () => {
    await using client = await connect(2)
    const sleeping = client.query('select pg_sleep(600)').catch(() => undefined)
    await using tab = await openByLink('Sessions')
    const button = rowWith(tab.page, 'Sessions', 'pg_sleep(600)').getByRole('button', { name: /^Cancel/ })
    await button.focus()
    await using other = await connect(1)
    await other.query(`select pg_cancel_backend(pid) from pg_stat_activity where query = 'select pg_sleep(600)'`)
    await sleeping
    await button.waitFor({ state: 'detached' })
    await tab.page.locator('table:focus').waitFor()
  })

  test('the connection string of the cluster endpoint has no password', async () => {
    await using tab = await openByLink('Nodes')
    const shown = await rowWith(tab.page, 'Connection strings', 'cluster').locator('code').textContent()
    assert.equal(shown, Object.assign(new URL(cluster.url), { password: '' }).href)
  })

  test('an open page reports a stopped cluster, and asks for a login when the cluster is back', async () => {
    await using tab = await openByLink('Statements')
    const { page } = tab
    await page.getByText('shared_preload_libraries').first().waitFor()
    await cluster.stop()
    await page.getByText('Connection lost').waitFor()
    appendFileSync(join(cluster.dir, 'postgresql.conf'), "shared_preload_libraries = 'pg_stat_statements'\n")
    await cluster.restart()
    await page.getByLabel('Password').waitFor()
  })

  test('statements are summed over the nodes, and markup in them stays text', async () => {
    await using first = await connect(1)
    await using second = await connect(2)
    await first.query('create extension pg_stat_statements')
    for (const client of [first, second, second]) await client.query(`select note as summed from ${markedTable}`)
    await using tab = await openByLink('Statements')
    const { page } = tab
    await page.getByRole('searchbox').fill('summed')
    await rowWith(page, 'Statements', markup).locator('[data-label=Calls]').getByText('3', { exact: true }).waitFor()
    await assertNoMarkup(page)
  })
})
