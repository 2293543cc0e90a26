/**
 * Executes packaging/Containerfile without a container engine. All stages run in one directory, which stands in for `/`
 * and is removed when the program exits.
 */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { chmodSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { root } from '../system/installed.ts'

export interface Image {
  readonly folder: string
  readonly env: Record<string, string>
  entrypoint: readonly string[]
  command: readonly string[]
}

/** Lines to skip. Build stages and users are handled by a container engine. */
const leftOut = /^(#|$|FROM |COPY --from|USER |RUN useradd |VOLUME |EXPOSE )/

const debianReleases: Readonly<Record<string, string>> = { debian13: 'trixie' }

/** Writes a configuration with which apt gets the packages of the base image's Debian release, from this machine's mirror. */
const writeAptConfig = (folder: string, containerfile: string): string => {
  const release = debianReleases[/^FROM .*\b(debian\d+)\b/m.exec(containerfile)?.[1] ?? '']
  const own = /^VERSION_CODENAME=(.*)/m.exec(readFileSync('/etc/os-release', 'utf8'))?.[1]
  const query = ['indextargets', '--no-release-info', '--format', '$(REPO_URI)', `Release: ${own}`, 'Component: main']
  const [mirror] = execFileSync('apt-get', query, { encoding: 'utf8' }).split('\n')
  assert(release && mirror, "the base image's Debian release and this machine's mirror are known")
  const dir = join(folder, 'apt')
  for (const name of ['lists/partial', 'sources.list.d']) mkdirSync(join(dir, name), { recursive: true })
  const keyring = '/usr/share/keyrings/debian-archive-keyring.gpg'
  writeFileSync(join(dir, 'sources.list'), `deb [signed-by=${keyring}] ${mirror} ${release} main\n`)
  const paths = {
    'Etc::SourceList': 'sources.list',
    'Etc::SourceParts': 'sources.list.d',
    'State::Lists': 'lists',
    Cache: '',
  }
  const lines = Object.entries(paths).map(([name, path]) => `Dir::${name} "${join(dir, path)}";\n`)
  writeFileSync(join(dir, 'apt.conf'), lines.join(''))
  return join(dir, 'apt.conf')
}

export const buildImage = (): Image => {
  const folder = mkdtempSync(join(tmpdir(), 'allwrite-image-'))
  process.on('exit', () => rmSync(folder, { recursive: true, force: true }))
  chmodSync(folder, 0o755)
  const image: Image = { folder, env: { PATH: process.env['PATH'] ?? '' }, entrypoint: [], command: [] }
  const file = readFileSync(join(root, 'packaging/Containerfile'), 'utf8').replaceAll('/opt/', `${folder}/opt/`)
  const host = { ...process.env, APT_CONFIG: writeAptConfig(folder, file) }
  let cwd = folder
  const instructions: Readonly<Record<string, (text: string, words: string[]) => unknown>> = {
    RUN: (text) => execFileSync('sh', ['-c', text], { cwd, env: { ...host, ...image.env }, encoding: 'utf8' }),
    WORKDIR: (text) => mkdirSync((cwd = text), { recursive: true }),
    COPY: (_, words) => execFileSync('cp', ['-r', ...words.slice(0, -1), resolve(cwd, words.at(-1)!)], { cwd: root }),
    ENV: (_, words) =>
      Object.assign(
        image.env,
        Object.fromEntries(words.map((word) => word.replace('$PATH', image.env['PATH']!).split('='))),
      ),
    ENTRYPOINT: (text) => (image.entrypoint = JSON.parse(text)),
    CMD: (text) => (image.command = JSON.parse(text)),
  }
  for (const line of file.split('\n').filter((one) => !leftOut.test(one))) {
    const [name = '', ...words] = line.split(' ')
    const carryOut = instructions[name]
    assert(carryOut, `not known here: ${line}`)
    carryOut(words.join(' '), words)
  }
  return image
}
