/**
 * Gives the current user a name for initdb, which fails without one. A container often runs with a UID that is not in /etc/passwd.
 * The library nss_wrapper then makes initdb read another file.
 *
 * @module
 */
import { existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { machine, userInfo } from 'node:os'
import { dirname, join } from 'node:path'
import { AllwriteError } from '../core/errors.ts'

export interface UserName extends Disposable {
  /** The variables to add to initdb's environment. */
  readonly env: Readonly<Record<string, string>>
}

const hasName = (): boolean => {
  try {
    return userInfo().username !== ''
  } catch {
    return false
  }
}

/**
 * @param scratch a directory to create for the files. Disposal deletes it.
 * @throws AllwriteError configuration if the user has no name and the library is not installed
 */
export function provideUserName(initdb: string, scratch: string): UserName {
  if (hasName()) return { env: {}, [Symbol.dispose]: () => undefined }
  const [uid, gid] = [process.getuid?.(), process.getgid?.()]
  const library = [join(dirname(initdb), '..', 'lib'), `/usr/lib/${machine()}-linux-gnu`, '/usr/lib64', '/usr/lib']
    .map((directory) => join(directory, 'libnss_wrapper.so'))
    .find(existsSync)
  if (library === undefined) {
    throw new AllwriteError('configuration', `initdb cannot run as user ${uid}, which has no entry in /etc/passwd`, {
      hint: 'Add an entry, or install nss_wrapper (Debian, Ubuntu: libnss-wrapper).',
    })
  }
  const [passwd, group] = [join(scratch, 'passwd'), join(scratch, 'group')]
  mkdirSync(scratch, { mode: 0o700 })
  writeFileSync(passwd, `allwrite:x:${uid}:${gid}::/:/bin/false\n`)
  writeFileSync(group, `allwrite:x:${gid}:\n`)
  return {
    env: { LD_PRELOAD: library, NSS_WRAPPER_PASSWD: passwd, NSS_WRAPPER_GROUP: group },
    [Symbol.dispose]: () => rmSync(scratch, { recursive: true, force: true }),
  }
}
