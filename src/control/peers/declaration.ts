/**
 * The declaration of a cluster: the peer list and the shared secret, which are the same on every machine. Files are read at
 * each use, so that they can change while the machine runs.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import type { Address } from '../../link/guest.ts'
import { readOptionFile, readSecretFile } from '../config/option-files.ts'
import type { PeerOptions } from '../config/options.ts'
import { addressKey, parseAddress, resolvesToThisMachine } from '../members/address.ts'

export interface Declaration {
  /** The link addresses of all machines. If no machine has data, the first creates the cluster. */
  readonly peers: readonly Address[]
  readonly secret: string
}

/** Anyone who can pose as a peer receives a hash of the secret, and can then try guesses offline. */
const secretLengthMin = 32
const peersMax = 64

/**
 * Parses addresses that are separated by commas or white space. `#` starts a comment.
 * @throws AllwriteError configuration
 */
export const parsePeers = (text: string, defaultPort: number): readonly Address[] => {
  const words = text.replaceAll(/#.*/g, '').match(/[^\s,]+/g) ?? []
  const peers = words.map((word) => parseAddress(word, defaultPort))
  if (peers.length === 0 || peers.length > peersMax)
    throw new AllwriteError('configuration', `the peer list must have 1 to ${peersMax} addresses`)
  const repeated = peers.map(addressKey).find((key, at, keys) => keys.indexOf(key) < at)
  if (repeated !== undefined) throw new AllwriteError('configuration', `the peer list has ${repeated} twice`)
  return peers
}

/**
 * @param port this machine's link port, which is the default for all peers
 * @throws AllwriteError configuration
 */
export const readDeclaration = ({ source, secretFile }: PeerOptions, port: number): Declaration => {
  const peers = parsePeers('list' in source ? source.list : readOptionFile(source.file), port)
  const secret = readSecretFile(secretFile)
  if (secret.length >= secretLengthMin) return { peers, secret }
  throw new AllwriteError(
    'configuration',
    `the secret in "${secretFile}" has fewer than ${secretLengthMin} characters`,
    {
      hint: 'Generate one with "openssl rand -hex 32".',
    },
  )
}

/** The declaration of a running machine, which may have none. */
export interface PeerList {
  /** @throws AllwriteError configuration */
  readonly read: () => Declaration
  /** The addresses, as `addressKey` formats them. While the files are invalid, these are the last valid ones. */
  readonly keys: readonly string[] | undefined
}

/** How long {@link PeerList.keys} are reused, in ms. */
const keysReuseMs = 1_000

export const openPeerList = (options: PeerOptions | undefined, port: number): PeerList => {
  const read = (): Declaration => {
    if (options === undefined) throw new AllwriteError('configuration', 'the machine runs without a peer list')
    return readDeclaration(options, port)
  }
  let keys: readonly string[] | undefined
  let readAt = -Infinity
  return {
    read,
    get keys() {
      if (options === undefined || performance.now() - readAt < keysReuseMs) return keys
      readAt = performance.now()
      try {
        keys = read().peers.map(addressKey)
      } catch {
        // An editor or a volume update may be replacing the file.
      }
      return keys
    },
  }
}

/** Returns this machine's entry in the peer list: that of `address` if it is given, or else the only one that resolves to this machine. */
export const findSelf = async (
  peers: readonly Address[],
  address: string | undefined,
  port: number,
): Promise<Address | undefined> => {
  if (address !== undefined) return peers.find((peer) => addressKey(peer) === addressKey({ host: address, port }))
  const isSelf = await Promise.all(peers.map(async (peer) => peer.port === port && resolvesToThisMachine(peer.host)))
  const [self, another] = peers.filter((_, at) => isSelf[at])
  return another === undefined ? self : undefined
}
