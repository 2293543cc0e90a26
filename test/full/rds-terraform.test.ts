/** OpenTofu and the AWS provider manage a cluster through the RDS API, with the configuration in the manual. */
import assert from 'node:assert/strict'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { awsEnv, awsProvider, needsPackages, openTofu, provideBinDir } from '#testing/aws-clients.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { run } from '#testing/tools.ts'
import { rdsAccessOf, rdsClient } from './rds-client.ts'

const skip = needsCluster || needsPackages(openTofu, awsProvider)

const manual = readFileSync(new URL('../../../docs/rds-api.md', import.meta.url), 'utf8')
const example = /^```hcl\n([^]*?)^```/m.exec(manual)?.[1] ?? ''

const moreResources = `
resource "aws_db_proxy" "app" {
  name           = "app"
  engine_family  = "POSTGRESQL"
  role_arn       = "arn:aws:iam::000000000000:role/unused"
  vpc_subnet_ids = ["subnet-1", "subnet-2"]
  tags           = { team = "shop" }
  auth {
    auth_scheme = "SECRETS"
    iam_auth    = "DISABLED"
    secret_arn  = "arn:aws:secretsmanager:us-east-1:000000000000:secret:unused"
  }
}
resource "aws_db_proxy_default_target_group" "app" {
  db_proxy_name = aws_db_proxy.app.name
  connection_pool_config {
    max_connections_percent = 60
    init_query              = "SET work_mem = '8MB'"
  }
}
resource "aws_db_proxy_target" "app" {
  db_proxy_name         = aws_db_proxy.app.name
  target_group_name     = aws_db_proxy_default_target_group.app.name
  db_cluster_identifier = aws_rds_cluster.shop.id
}
resource "aws_db_cluster_snapshot" "first" {
  db_cluster_identifier          = aws_rds_cluster.shop.id
  db_cluster_snapshot_identifier = "first"
}
`

test(
  'OpenTofu imports the cluster, creates resources, plans no change, and destroys them',
  { skip, timeout: 1_800_000 },
  async (t) => {
    const tofuBin = join(await provideBinDir(openTofu), 'tofu')
    const plugins = join(await provideBinDir(awsProvider), '../plugins')
    const cwd = mkdtempSync(join(tmpdir(), 'allwrite-tofu-'))
    t.after(() => rmSync(cwd, { recursive: true, force: true }))
    await using cluster = await startCluster({
      nodes: 1,
      room: 88,
      args: ['--name', 'shop', '--backup-to', join(cwd, 'backups')],
    })
    const { http, aws } = await rdsAccessOf(cluster)
    const rds = rdsClient(http, aws)
    const tofu = async (...words: string[]): Promise<void> => {
      const env = { ...awsEnv(http, aws), TF_CLI_CONFIG_FILE: '/dev/null' }
      const { code, stdout, stderr } = await run(tofuBin, [...words, '-no-color', '-input=false'], {
        cwd,
        env,
        msMax: 600_000,
      })
      assert.equal(code, 0, `tofu ${words.join(' ')}\n${stdout}\n${stderr}`)
    }
    const counts = async () => [
      (await cluster.status()).length,
      (await rds.describeDBClusterEndpoints({})).DBClusterEndpoints?.length,
      (await rds.describeDBProxies({})).DBProxies?.length,
      (await rds.describeDBClusterSnapshots({})).DBClusterSnapshots?.length,
    ]

    writeFileSync(join(cwd, 'main.tf'), example + moreResources)
    await tofu('init', `-plugin-dir=${plugins}`)
    await tofu('apply', '-auto-approve')
    assert.deepEqual(await counts(), [2, 3, 2, 1])
    await tofu('plan', '-detailed-exitcode')

    // The API cannot delete the cluster, so the configuration keeps only that resource.
    writeFileSync(join(cwd, 'main.tf'), example.slice(0, example.indexOf('resource "aws_rds_cluster_instance"')))
    await tofu('apply', '-auto-approve')
    assert.deepEqual(await counts(), [1, 2, 1, 0])
  },
)
