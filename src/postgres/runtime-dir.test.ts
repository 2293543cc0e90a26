import { equal, notEqual, ok, throws } from 'node:assert/strict'
import { chmodSync, mkdirSync, mkdtempSync, rmdirSync, rmSync, statSync, symlinkSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { test } from 'node:test'
import { existingRuntimeDir, privateDir, runtimeDir, socketPathBytesMax } from './runtime-dir.ts'
import { createTestDirectory } from './testing/test-directory.ts'

test('the runtime directory has a short path, is private, and is the same for every path to the data directory', () => {
  using folder = createTestDirectory()
  const long = join(folder.path, 'x'.repeat(120))
  mkdirSync(long)
  symlinkSync(long, join(folder.path, 'short'))
  const path = runtimeDir(long)
  try {
    equal(runtimeDir(join(folder.path, 'short')), path)
    equal(statSync(path).mode & 0o007, 0)
    ok(Buffer.byteLength(`${path}/n16/.s.PGSQL.65535`) <= socketPathBytesMax)
  } finally {
    rmdirSync(path)
  }
})

test('a data directory has the same runtime directory before and after it is created', () => {
  using folder = createTestDirectory()
  const data = join(folder.path, 'a', 'b')
  equal(existingRuntimeDir(data), undefined, 'a lookup creates nothing')
  const before = runtimeDir(data)
  equal(existingRuntimeDir(data), before)
  mkdirSync(data, { recursive: true })
  equal(runtimeDir(data), before)
  rmdirSync(before)
})

test('a symbolic link or another user’s directory at that path is rejected', () => {
  using folder = createTestDirectory()
  const path = join(folder.path, 'link')
  symlinkSync(folder.path, path)
  throws(() => privateDir(path, 0o700), /not a directory owned by the expected user/)
})

test('sockets are not in a directory that a logout deletes, and a service has them in its runtime directory', (t) => {
  const login = mkdtempSync('/tmp/login-')
  chmodSync(login, 0o711)
  const names = ['XDG_RUNTIME_DIR', 'RUNTIME_DIRECTORY', 'TMPDIR']
  const before = { ...process.env }
  const setVariables = (values: NodeJS.ProcessEnv): void => {
    for (const name of names) {
      if (values[name] === undefined) Reflect.deleteProperty(process.env, name)
      else process.env[name] = values[name]
    }
  }
  t.after(() => {
    setVariables(before)
    rmSync(login, { recursive: true })
  })
  const parentWith = (variables: NodeJS.ProcessEnv): string => {
    setVariables(variables)
    const path = runtimeDir(join(login, 'data'))
    rmdirSync(path)
    return dirname(path)
  }
  notEqual(parentWith({ XDG_RUNTIME_DIR: login }), login)
  notEqual(parentWith({ XDG_RUNTIME_DIR: login, TMPDIR: login }), login)
  equal(parentWith({ RUNTIME_DIRECTORY: login }), login)
})
