/**
 * Manages PostgreSQL servers as child processes. It locates the binaries, creates data directories, starts and stops
 * servers, and cleans up after an agent has died. It runs no SQL. To check whether a server responds, it sends only the
 * start of a login.
 *
 * Contract
 * 1. A server that `startPostgres` returns responds on its socket. It listens nowhere else unless it is configured to.
 * 2. The server runs in its own session and outlives its agent, because a killed agent must not take it down in the
 *    middle of a write. The next user of the directory must therefore call `stopLeftoverServer` first, which returns only when
 *    none of the directory's processes is alive.
 * 3. A server never runs as root. Root starts it as `postgres`, or otherwise as `nobody`, and that user owns the
 *    directories.
 *
 * Failures: every expected failure (wrong version, unrelated directory, unreachable path, server died during start-up)
 * is an AllwriteError with code `configuration` or `postgres`, a DETAIL with the server's last log lines, and a HINT.
 *
 * @module
 */
export {
  streamBaseBackup,
  takeBaseBackup,
  type BaseBackup,
  type BaseBackupOptions,
  type BaseBackupStreamOptions,
} from './base-backup.ts'
export { locateBinaries, type PostgresBinaries } from './binaries.ts'
export {
  findInstaller,
  installPackage,
  installedBinDir,
  installFailureReason,
  type CondaForgePackage,
} from './conda-forge.ts'
export { checkDataDir, copyDataDir, initDatabase, superuser, syncTree, type InitOptions } from './data-dir.ts'
export {
  terminateProcess,
  findProcess,
  findProcesses,
  isRunning,
  signalProcess,
  type FoundProcess,
} from './find-process.ts'
export { assertReachable, ensureOwned, serverIdentity, type Identity } from './identity.ts'
export { stopLeftoverServer, processesOf, sendSignal } from './leftover-server.ts'
export { logBytesMax, rotateClosedLog, rotateLog, startLogRotation, type RotationLimits } from './log-rotation.ts'
export {
  processActivity,
  processAlive,
  processCommand,
  processCpuMs,
  isProcessBlocked,
  processRunMarker,
  processStart,
  type ProcessActivity,
} from './proc.ts'
export { condaForgeBinDir, installPostgres } from './bundled-postgres.ts'
export { chooseDefaultBinaries, describeBinariesChange } from './default-binaries.ts'
export { findAllInPath, findInPath } from './path.ts'
export { probe, type ProbeResult } from './probe.ts'
export { describeOutdated } from './releases.ts'
export { existingRuntimeDir, runtimeDir, serverSocketIn, serverSocketPort, socketPathBytesMax } from './runtime-dir.ts'
export {
  defaultHba,
  startPostgres,
  writeAuthFile,
  writeHba,
  type PostgresExit,
  type PostgresOptions,
  type PostgresServer,
  type StopMode,
} from './server.ts'
export { rejectedSettings, rejectionReasonOf, requiresRestart } from './settings/allowed.ts'
export {
  configure,
  formatSettings,
  machineMemoryBytes,
  readLastGoodSettings,
  readSettings,
  saveLastGoodSettings,
} from './settings/configure.ts'
export { limitOf, parseSettings, type Setting } from './settings/file.ts'
export { isTunable } from './settings/tunable.ts'
export { validateSettings } from './settings/validate.ts'
export { skipXids } from './skip-xids.ts'
export { systemCode, errorTextOf } from './system-error.ts'
export { createTarReader } from './tar.ts'
export { createUnpacker, type Unpacker } from './unpack.ts'
