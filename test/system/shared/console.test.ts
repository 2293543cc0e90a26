/** The web console works in a browser. test/full/console-browser.test.ts covers each page. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { goTo, logIn, needsBrowser, startBrowser } from '#testing/browser.ts'
import { needsCluster } from '#testing/cluster.ts'
import { openSharedCluster } from '#testing/shared-cluster.ts'
import { until } from '#testing/wait.ts'

const firstLoadBytesMax = 200_000

test(
  'the console loads less than 200 KB, logs a superuser in, shows every node, and shows markup in a query as text',
  { skip: needsCluster || needsBrowser },
  async () => {
    await using cluster = await openSharedCluster()
    await using browser = await startBrowser()
    const { hostname, port, username, password } = new URL(cluster.url)
    await using tab = await browser.open(`http://${hostname}:${Number(port) + 3}/console/`)
    const { page } = tab
    await logIn(page, username, decodeURIComponent(password))
    for (const { id } of cluster.nodes) await page.getByLabel(`Node ${id}`).getByText('Serving').waitFor()
    await page.getByRole('figure', { name: 'Commit latency' }).locator('canvas').waitFor()

    const transfers = await page.evaluate<{ name: string; transferSize: number }[]>(
      `['navigation', 'resource'].flatMap((type) => performance.getEntriesByType(type)).map((entry) => entry.toJSON())`,
    )
    assert(transfers.some(({ name, transferSize }) => name.endsWith('.js') && transferSize > 10_000))
    const bytes = transfers.reduce((sum, { transferSize }) => sum + transferSize, 0)
    assert(bytes < firstLoadBytesMax, `the first load transferred ${bytes} bytes`)

    const client = await cluster.connect(2)
    await using _ = { [Symbol.asyncDispose]: () => client.end() }
    const query = `select '<img src=x onerror=alert(1)>'`
    await client.query(query)
    await goTo(page, 'Sessions')
    const row = page.getByRole('row').filter({ hasText: query })
    await until('the session is listed on n2', async () => (await row.innerText()).includes('on n2'))
    assert.equal(await page.locator('main img').count(), 0)
  },
)
