/** `allwrite demo` shows a failover and an undo with figures that it really measures, and leaves nothing behind. */
import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { goTo, needsBrowser, startBrowser } from '#testing/browser.ts'
import { needsCluster } from '#testing/cluster.ts'
import { freePorts } from '#testing/ports.ts'
import { processesOf } from '#testing/processes.ts'
import { openTerminal } from '#testing/terminal.ts'
import { until } from '#testing/wait.ts'
import { root } from '../system/installed.ts'

test(
  'the demo survives a killed node, audits what it reports, and removes everything on Ctrl-C',
  { skip: needsCluster || needsBrowser },
  async (t) => {
    const own = new Map([
      ['allwrite ', `${join(root, 'bin/allwrite')} `],
      [' demo', ` demo --nodes 2 --base-port ${await freePorts(27)}`],
    ])
    const { begin, type } = openTerminal({ folder: root, env: {}, own })
    const demo = await begin('allwrite demo', /Ctrl-C, which deletes/)
    const dir = /--data (\S+)/.exec(demo.output())?.[1] ?? ''
    const sql = (text: string): Promise<string> => type(`allwrite psql --data ${dir} -c "${text}"`)
    try {
      await using browser = await startBrowser()
      await using tab = await browser.open(/http\S+token=\S+/.exec(demo.output())?.[0] ?? '')
      const { page } = tab
      const figure = (name: string) => page.getByRole('group', { name })
      const numberOf = async (name: string): Promise<number> =>
        Number((await figure(name).getByRole('definition').first().innerText()).replaceAll(',', ''))
      const moreTransfers = async (): Promise<void> => {
        const before = await numberOf('Acknowledged transfers')
        await until('transfers continue', async () => (await numberOf('Acknowledged transfers')) > before + 50)
      }
      const press = async (action: string, node: string, state: string): Promise<void> => {
        await page.getByRole('button', { name: `${action} ${node}` }).click()
        await page.getByLabel(`Node ${node}`).getByText(state, { exact: true }).waitFor()
      }

      await t.test('every node commits transfers', async () => {
        for (const node of ['n1', 'n2']) {
          const rate = page.getByLabel(`Node ${node}`).getByRole('definition').first()
          await until(`${node} commits`, async () => Number(await rate.innerText()) > 3)
        }
      })

      await t.test(
        'each node is killed and started in turn, and no client sees an error or loses a transfer',
        async () => {
          for (const node of ['n1', 'n2']) {
            await press('Kill', node, 'Stopped')
            await moreTransfers()
            await press('Start', node, 'Serving')
          }
          await moreTransfers()
          assert.equal(await numberOf('Client errors'), 0, await figure('Client errors').innerText())
          await figure('Acknowledged transfers').getByText('None is missing').waitFor()
          await figure('Audited total').getByText('$1,000,000').waitFor()
        },
      )

      await t.test('a second click on Start does not kill the node', async () => {
        await press('Kill', 'n2', 'Stopped')
        const start = page.getByRole('button', { name: 'Start n2' })
        const place = await start.boundingBox()
        await press('Start', 'n2', 'Serving')
        assert.deepEqual(await start.boundingBox(), place)
        assert(await start.isDisabled())
      })

      const makeMistake = async (): Promise<void> => {
        await page.getByRole('button', { name: 'Run a wrong UPDATE' }).click()
        await page.getByText('1,000 accounts with a wrong email address').waitFor()
        await moreTransfers()
      }

      await t.test('the mistake is undone exactly while the transfers continue', async () => {
        await makeMistake()
        await page.getByRole('link', { name: 'Find the UPDATE and undo it' }).click()
        await page.getByRole('button', { name: '1,000 updated in public.accounts' }).click()
        await page.getByRole('button', { name: 'Preview undo' }).click()
        await page.getByRole('dialog').getByRole('button', { name: 'Undo' }).click()
        await page.getByText(/^Undid transaction \S+ 1,000 updated$/).waitFor()
        await goTo(page, 'Overview')
        await page.getByText('All email addresses are correct').waitFor()
        await moreTransfers()
        await figure('Audited total').getByText('All balances match the transfers').waitFor()
        await figure('Acknowledged transfers').getByText('None is missing').waitFor()
        assert.equal(await numberOf('Client errors'), 0, await figure('Client errors').innerText())
      })

      await t.test('the audit fails after a backtrack of the accounts alone, although the total is right', async () => {
        const before = new Date().toISOString()
        await makeMistake()
        await type(`allwrite backtrack --data ${dir} --to ${before} --table accounts --yes`)
        await figure('Audited total')
          .getByText(/The transfers do not match \d+ balances/)
          .waitFor()
        await figure('Audited total').getByText('$1,000,000').waitFor()
      })

      await t.test('the audit notices deleted transfers and a changed total', async () => {
        await sql(
          'delete from transfers where (connection, number) in (select connection, number from transfers order by number limit 3)',
        )
        await sql("insert into accounts values (0, 7, '')")
        await figure('Acknowledged transfers').getByText('3 missing').waitFor()
        await figure('Audited total').getByText('$1,000,007').waitFor()
      })

      await t.test('the topology keeps its size while clients wait, so its buttons do not move', async () => {
        const endpoints = page.getByRole('list', { name: 'Endpoints' })
        await endpoints.getByText(/\d+ waiting/).waitFor({ state: 'hidden' })
        const before = await endpoints.boundingBox()
        for (const node of ['n1', 'n2']) await press('Kill', node, 'Stopped')
        await endpoints.getByText(/\d+ waiting/).waitFor()
        assert.equal((await endpoints.boundingBox())?.height, before?.height)
        for (const node of ['n1', 'n2']) await press('Start', node, 'Serving')
      })

      await t.test('the statements page shows the workload', async () => {
        await goTo(page, 'Statements')
        await page.getByText('UPDATE accounts SET balance').waitFor()
      })

      await t.test('if no transfer can commit, the errors are counted and the pause grows', async () => {
        await goTo(page, 'Overview')
        await sql('alter table transfers add constraint closed check (false) not valid')
        await figure('Client errors').getByText('check constraint "closed"').waitFor()
        assert((await numberOf('Client errors')) > 0)
        const pause = figure('Longest pause').getByRole('definition').first()
        await pause.getByText(/^\d\d s$/).waitFor()
        const before = await pause.innerText()
        await until('the pause grows', async () => (await pause.innerText()) !== before)
      })

      // Ctrl-C must also work while the clients are waiting for a node.
      for (const node of ['n1', 'n2']) await press('Kill', node, 'Stopped')
    } finally {
      await demo.end()
    }
    assert.match(demo.output(), /Audited total +1000007 \(expected 1000000\)/)
    assert.equal(existsSync(dir), false)
    assert.deepEqual(processesOf(dir), [])
  },
)
