/**
 * A real S3 service for a test: MinIO from conda-forge, on loopback, in its own directory.
 *
 * @module
 */
import { CreateBucketCommand, S3Client } from '@aws-sdk/client-s3'
import { execFile, spawn } from 'node:child_process'
import { existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { findInstaller, installedBinDir, type CondaForgePackage } from '../postgres/index.ts'
import { freePorts } from './ports.ts'
import { provideFromCondaForge } from './tools.ts'
import { until } from './wait.ts'

const minio: CondaForgePackage = {
  name: 'minio-server',
  title: 'MinIO',
  version: '2025.01.20.14.49.07',
  program: 'minio',
  verify: async (programs) => void (await promisify(execFile)(join(programs, 'minio'), ['--version'])),
}

/** For node:test's `skip`. */
export const needsS3: string | false =
  installedBinDir(minio) === undefined && findInstaller() === undefined
    ? 'micromamba, which brings MinIO, is not installed'
    : false

/** Returns MinIO's directory. A test bed has no route to a registry, so call this before entering one. */
export const installS3 = (): Promise<string> => provideFromCondaForge(minio)

export interface TestS3 extends AsyncDisposable {
  /** An empty bucket: `s3://…`. */
  readonly bucket: string
  /** The complete environment for a client. It excludes this machine's own AWS configuration. */
  readonly env: Readonly<Record<string, string>>
  /** Sends SIGKILL, and resolves when the service has exited. */
  kill(): Promise<void>
  /** Restarts the service on the same data, and resolves when it is ready. */
  start(): Promise<void>
}

/** Returns an environment that makes a client contact only this service. */
export const s3Env = (address: string) => ({
  AWS_ENDPOINT_URL: `http://${address}`,
  AWS_REGION: 'us-east-1',
  AWS_ACCESS_KEY_ID: 'tester',
  AWS_SECRET_ACCESS_KEY: 'a password of no worth',
  AWS_CONFIG_FILE: '/dev/null',
  AWS_SHARED_CREDENTIALS_FILE: '/dev/null',
  AWS_EC2_METADATA_DISABLED: 'true',
})

/** Starts the service, and resolves when its bucket exists. */
export const startS3 = async (): Promise<TestS3> => {
  const program = join(await installS3(), minio.program)
  // On a real disk, MinIO's fsync for each object would take most of a test's time.
  const memory = '/dev/shm'
  const folder = mkdtempSync(join(existsSync(memory) ? memory : tmpdir(), 'allwrite-s3-'))
  const address = `127.0.0.1:${await freePorts(1)}`
  const env = s3Env(address)
  const own = {
    MINIO_ROOT_USER: env.AWS_ACCESS_KEY_ID,
    MINIO_ROOT_PASSWORD: env.AWS_SECRET_ACCESS_KEY,
    // Disable the update check, which would contact an external host.
    MINIO_UPDATE: 'off',
    MINIO_BROWSER: 'off',
  }
  let ended = Promise.resolve()
  let kill = (): void => undefined
  const start = async (): Promise<void> => {
    const child = spawn(program, ['server', '--quiet', '--address', address, folder], {
      env: { ...own, HOME: folder, PATH: process.env['PATH'] ?? '' },
      stdio: 'ignore',
    })
    ended = new Promise((resolve) => child.once('exit', () => resolve()))
    kill = () => void child.kill('SIGKILL')
    await until('MinIO answers', async () => (await fetch(`http://${address}/minio/health/ready`)).ok)
  }
  await start()
  const client = new S3Client({
    endpoint: env.AWS_ENDPOINT_URL,
    region: env.AWS_REGION,
    forcePathStyle: true,
    credentials: { accessKeyId: env.AWS_ACCESS_KEY_ID, secretAccessKey: env.AWS_SECRET_ACCESS_KEY },
  })
  await client.send(new CreateBucketCommand({ Bucket: 'backups' }))
  client.destroy()
  return {
    bucket: 's3://backups',
    env,
    start,
    async kill() {
      kill()
      await ended
    },
    async [Symbol.asyncDispose]() {
      kill()
      await ended
      rmSync(folder, { recursive: true, force: true })
    },
  }
}
