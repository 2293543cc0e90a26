/**
 * Translates lines of etcd's log into errors and hints for the operator. Pure.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'

interface KnownProblem {
  readonly words: RegExp
  readonly message: string
  readonly hint: string
}

const removed: KnownProblem = {
  words: /permanently removed from the cluster/,
  message: 'this machine’s etcd is no longer a member',
  hint: 'The machine can join again. It then receives a new copy of all data.',
}

/** Problems that stop a member or prevent its start, and that do not resolve by themselves. */
const ends: readonly KnownProblem[] = [
  {
    words: /address already in use/,
    message: 'an etcd port is already in use',
    hint: 'Debian’s package starts its own etcd. Stop it with "systemctl disable --now etcd", or choose other ports.',
  },
  {
    words: /cannot assign requested address/,
    message: 'etcd cannot listen on an address that this machine does not have',
    hint: 'Listen on 0.0.0.0, or on an address that "ip address" shows.',
  },
  removed,
  {
    words: /permission denied|operation not permitted|read-only file system/i,
    message: 'etcd cannot access its files',
    hint: 'All of its files must be owned by the user who runs allwrite.',
  },
  {
    words: /no space left on device|disk quota exceeded/,
    message: 'etcd’s data disk is full',
    hint: 'Free space on that disk.',
  },
  {
    words:
      /crc mismatch|invalid database|checksum error|failed to (?:get all reachable pages|recover)|file is not a valid/,
    message: 'etcd’s data on this machine is damaged',
    hint: 'If the other members have a quorum, remove this member’s directory and join again.',
  },
  {
    words: /failed to verify flags|no such file or directory|private key does not match|flag provided but not defined/,
    message: 'etcd rejected its configuration',
    hint: 'Check the host names and file names.',
  },
  {
    words: /cannot fetch cluster info from peer urls/,
    message: 'etcd cannot reach the other members',
    hint: 'The peer port must be open between all machines, and each certificate must name its machine’s addresses.',
  },
  {
    words: /server version is lower than determined cluster version|cannot be downgraded|invalid downgrade/,
    message: 'this etcd is older than the one that wrote the data',
    hint: 'Reinstall the newer version.',
  },
]

/** Problems with which a member keeps running in a degraded state. */
const warnings: readonly KnownProblem[] = [
  {
    words: /high clock drift|clock difference against peer/,
    message: 'the clock of another machine differs by more than a second',
    hint: 'Synchronize both machines with a time server (chrony, systemd-timesyncd).',
  },
  {
    words: /does not match any of DNSNames|x509: certificate is valid for/,
    message: 'etcd rejected a machine whose source address is not in its certificate',
    hint: 'The machine’s certificate must list all addresses from which it connects.',
  },
  {
    words: /certificate has expired or is not yet valid/,
    message: 'a certificate has expired, or a machine’s clock is wrong',
    hint: 'Compare the clocks first.',
  },
  {
    words: /certificate signed by unknown authority|cluster[- ]ID mismatch/i,
    message: 'a machine of another cluster is connecting to this etcd',
    hint: 'Look for an old installation at the address that the log names.',
  },
  {
    words: /database space exceeded|alarm raised.*NOSPACE/,
    message: 'etcd’s quota of 4 GiB is exhausted',
    hint: 'Run "etcdctl defrag" and "etcdctl alarm disarm" on each machine.',
  },
]

interface LogLine {
  readonly level: string
  readonly text: string
}

/**
 * Parses a log line. etcd writes JSON. Other lines come from the Go runtime, or from before etcd has read its flags.
 */
const readLine = (line: string): LogLine => {
  if (!line.startsWith('{')) return { level: line.startsWith('panic:') ? 'panic' : '', text: line }
  try {
    const { level, msg, error } = JSON.parse(line) as Readonly<Record<string, unknown>>
    // etcd 3.4 logs "discovery failed" regardless of the cause.
    const output = [msg, error].filter((words) => typeof words === 'string' && words !== 'discovery failed')
    return { level: String(level), text: output.join(': ') }
  } catch {
    return { level: '', text: line }
  }
}

export interface ExitDiagnosis {
  readonly error: AllwriteError
  /** True if the member will keep exiting for the same reason until an operator intervenes. */
  readonly isKnown: boolean
  /** True if the member can never run with this data again. */
  readonly isFinal: boolean
}

/** Determines why a member exited from the log output since its start. */
export const diagnoseExit = (log: string, logFile: string): ExitDiagnosis => {
  const lines = log.trimEnd().split('\n').map(readLine)
  const last = lines.find(({ level }) => level === 'fatal' || level === 'panic')
  const trouble = ends.find(({ words }) => lines.some(({ level, text }) => level !== 'info' && words.test(text)))
  const error = new AllwriteError(
    trouble === undefined ? 'unavailable' : 'configuration',
    trouble?.message ?? 'etcd exited',
    {
      detail:
        last === undefined
          ? 'It logged no reason. It was killed by another process or by the kernel’s OOM killer.'
          : `etcd reported: ${last.text.slice(0, 500)}`,
      hint: `${trouble === undefined ? '' : `${trouble.hint} `}Its log is "${logFile}".`,
    },
  )
  return { error, isKnown: trouble !== undefined, isFinal: trouble === removed }
}

/** Returns the warnings for the operator in new log lines. Each kind, identified by its `message`, appears once. */
export const findLogWarnings = (log: string): readonly { readonly message: string; readonly text: string }[] =>
  warnings.flatMap(({ words, message, hint }) => {
    const line = log.split('\n').find((text) => words.test(text))
    return line === undefined ? [] : [{ message, text: `${message}. ${hint} etcd reported: ${readLine(line).text}` }]
  })
