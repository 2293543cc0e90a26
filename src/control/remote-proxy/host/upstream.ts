/**
 * The cluster as a remote proxy sees it. The proxy keeps in contact with its peer list and with all current machines.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { historyName, identityOf } from '../../../backup/history/history.ts'
import type { Address } from '../../../link/guest.ts'
import { clusterIdOf, relationOf, type Lineage } from '../../model/lineage.ts'
import { addressKey } from '../../members/address.ts'
import type { Report } from '../protocol.ts'
import { chooseLineage, chooseSource } from './choice.ts'
import { Contact, type ContactOptions, type Feed } from './contact.ts'

export interface UpstreamOptions extends Omit<ContactOptions, 'instance'> {
  readonly peers: () => readonly Address[]
  readonly region: string | undefined
}

const updateContactsEveryMs = 1_000

export class Upstream implements Disposable {
  readonly #options: UpstreamOptions
  readonly instance = randomUUID()
  readonly #contacts = new Map<string, Contact>()
  readonly #timer = setInterval(() => this.#updateContacts(), updateContactsEveryMs)
  #lineage: Lineage | undefined
  #source: Contact | undefined
  #machines: Report['machines'] = []

  constructor(options: UpstreamOptions) {
    this.#options = options
    this.#updateContacts()
  }

  /** The identity of the journal that the proxy follows. */
  get history(): string | undefined {
    return this.#lineage && identityOf(this.#lineage)
  }

  /** From the machine whose view is in effect. Undefined if no supervisor of the history is reporting. */
  get feed(): Feed | undefined {
    return this.#source?.feed
  }

  /** True if the link of some machine of the history responds. */
  get isReachable(): boolean {
    return this.#ownContacts().some(({ isReachable }) => isReachable)
  }

  /** Explains why there is no feed. */
  get problem(): string {
    const describe = ({ feed, problem = 'no response yet' }: Contact): string => {
      if (feed === undefined) return problem
      const { lineage } = feed.report
      if (this.#lineage === undefined) return `cluster ID ${clusterIdOf(lineage)}, history ${historyName(lineage)}`
      return relationOf(lineage, this.#lineage) !== 'foreign'
        ? 'the machine has missed a recovery or a failover'
        : 'the machine belongs to another cluster; restart the proxy to use that one'
    }
    const list = [...this.#contacts].map(([key, contact]) => `${key} (${describe(contact)})`).join(', ')
    const lineages = [...this.#contacts.values()].flatMap(({ feed }) => feed?.report.lineage ?? [])
    if (this.#lineage !== undefined || lineages.length === 0) return `could not use any machine: ${list}`
    return chooseLineage(undefined, lineages)
      ? 'connecting to the machines'
      : `the peers belong to different clusters: ${list}`
  }

  /** Returns the contacts through which a node may be reachable, the best first: its own machine, and then those that relay to it. */
  routesTo(node: number): readonly Contact[] {
    const owner = this.#ownerOf(node)
    const costOf = (contact: Contact): number =>
      (contact.isOverdue ? 3 : 0) + (contact.lastReport?.machine === owner ? 0 : contact === this.#source ? 1 : 2)
    return this.#ownContacts()
      .filter(({ isReachable }) => isReachable)
      .toSorted((one, other) => costOf(one) - costOf(other))
  }

  /** Returns the first of {@link routesTo}, if it leads to the node's own machine. */
  directRouteTo(node: number): Contact | undefined {
    const [best] = this.routesTo(node)
    return best?.lastReport?.machine === this.#ownerOf(node) ? best : undefined
  }

  #ownerOf(node: number): number | undefined {
    return this.#machines.find(({ nodes }) => nodes.includes(node))?.machine
  }

  #ownContacts(): readonly Contact[] {
    return [...this.#contacts.values()].filter(
      ({ lastReport }) => lastReport && identityOf(lastReport.lineage) === this.history,
    )
  }

  #updateContacts(): void {
    const wanted = new Map([...this.#options.peers(), ...this.#machines].map((one) => [addressKey(one), one]))
    for (const [key, contact] of this.#contacts) {
      // A machine that responds may carry sessions, and may be missing only from an outdated list.
      if (wanted.has(key) || contact.isReachable) continue
      contact[Symbol.dispose]()
      this.#contacts.delete(key)
    }
    const options = { ...this.#options, instance: this.instance, onChange: () => this.#choose() }
    for (const [key, address] of wanted)
      if (!this.#contacts.has(key)) this.#contacts.set(key, new Contact(address, options))
  }

  #choose(): void {
    const reports = [...this.#contacts.values()].flatMap(({ feed }) => feed?.report ?? [])
    if (this.history === undefined) {
      // The first machine to respond may have missed a recovery, so the proxy tries all of them before it chooses.
      this.#machines = reports.flatMap(({ machines }) => machines)
      this.#updateContacts()
      if ([...this.#contacts.values()].some(({ feed, problem }) => (feed ?? problem) === undefined)) return
    }
    this.#lineage = chooseLineage(
      this.#lineage,
      reports.map(({ lineage }) => lineage),
    )
    const candidates = this.#ownContacts().flatMap((contact) => {
      const { feed, isOverdue } = contact
      return feed ? { contact, report: feed.report, isOverdue, isCurrent: contact === this.#source } : []
    })
    this.#source = chooseSource(candidates, this.#options.region)?.contact
    this.#machines = this.feed?.report.machines ?? this.#machines
    this.#options.onChange()
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer)
    for (const contact of this.#contacts.values()) contact[Symbol.dispose]()
  }
}
