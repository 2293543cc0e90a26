/**
 * The AWS CLI and OpenTofu from conda-forge, and an environment in which they and the SDKs contact only loopback.
 *
 * @module
 */
import { execFile } from 'node:child_process'
import { mkdir, readdir, symlink } from 'node:fs/promises'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { findInstaller, installPackage, installedBinDir, type CondaForgePackage } from '../postgres/index.ts'
import { run, type ToolOptions, type ToolResult } from './tools.ts'

const packageOf = (name: string, title: string, version: string, program: string): CondaForgePackage => ({
  name,
  title,
  version,
  program,
  verify: async (programs) => void (await promisify(execFile)('test', ['-x', join(programs, program)])),
})

export const awsCli = packageOf('awscli', 'the AWS CLI', '2.36.47', 'aws')
export const openTofu = packageOf('opentofu', 'OpenTofu', '1.11.5', 'tofu')
export const awsProvider: CondaForgePackage = {
  ...packageOf('terraform-provider-aws', 'the AWS provider', '6.46.0', 'terraform-provider-aws'),
  // The package has only a `plugins` directory, and an installation is recognized by its program in `bin`.
  async verify(programs) {
    const plugins = await readdir(join(programs, '../plugins'), { recursive: true })
    const program = plugins.find((path) => /terraform-provider-aws_v[\d.]+$/.test(path))
    if (program === undefined) throw new Error('the package contains no provider')
    await mkdir(programs, { recursive: true })
    await symlink(join('../plugins', program), join(programs, 'terraform-provider-aws'))
  },
}

/** For node:test's `skip`. */
export const needsPackages = (...packages: readonly CondaForgePackage[]): string | false =>
  findInstaller() === undefined && packages.some((one) => installedBinDir(one) === undefined)
    ? `micromamba, which installs ${packages.map(({ title }) => title).join(' and ')}, is missing`
    : false

/** Returns the package's `bin` directory, and installs the package first if necessary. */
export async function provideBinDir(wanted: CondaForgePackage): Promise<string> {
  const [installed, installer] = [installedBinDir(wanted), findInstaller()]
  if (installed !== undefined) return installed
  if (installer === undefined) throw new Error('micromamba is missing')
  await installPackage(wanted, installer, () => undefined)
  return installedBinDir(wanted) ?? Promise.reject(new Error(`${wanted.name} was not installed`))
}

export interface TestKey {
  readonly accessKeyId: string
  readonly secretAccessKey: string
}

/** Returns the variables that make a client use only this endpoint and key, whatever this machine has configured. */
export const awsEnv = (endpoint: string, key: TestKey = { accessKeyId: 'dummy', secretAccessKey: 'dummy' }) => ({
  AWS_ENDPOINT_URL: endpoint,
  AWS_ENDPOINT_URL_STS: endpoint,
  AWS_ENDPOINT_URL_RDS: endpoint,
  AWS_REGION: 'us-east-1',
  AWS_ACCESS_KEY_ID: key.accessKeyId,
  AWS_SECRET_ACCESS_KEY: key.secretAccessKey,
  AWS_SESSION_TOKEN: '',
  AWS_CONFIG_FILE: '/dev/null',
  AWS_SHARED_CREDENTIALS_FILE: '/dev/null',
  AWS_EC2_METADATA_DISABLED: 'true',
  AWS_PAGER: '',
  CHECKPOINT_DISABLE: '1',
})

/** Runs a command line that starts with `aws`, as a user would type it. */
export async function runAws(line: string, env: ReturnType<typeof awsEnv> & ToolOptions['env']): Promise<ToolResult> {
  const PATH = `${await provideBinDir(awsCli)}:${process.env['PATH'] ?? ''}`
  return run('sh', ['-c', line], { env: { ...env, PATH }, msMax: 300_000 })
}

/** Creates a self-signed server certificate in `dir`, and returns the arguments of `allwrite up` that use it. */
export async function tlsArguments(dir: string): Promise<readonly string[]> {
  const [cert, key] = [join(dir, 'cert.pem'), join(dir, 'key.pem')]
  const request = 'req -x509 -newkey rsa:2048 -nodes -subj /CN=db.example'.split(' ')
  await promisify(execFile)('openssl', [...request, '-out', cert, '-keyout', key])
  return ['--tls-cert', cert, '--tls-key', key]
}
