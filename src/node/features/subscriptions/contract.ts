/**
 * The types that a session's subscription commands share with the connections to publishers.
 *
 * @module
 */
import type { SubscriptionRequest } from '../../feature-api.ts'

/** A subscription as `allwrite.subscription_facts` reports it. */
export interface SubscriptionFacts {
  readonly name: string
  /** Distinguishes this subscription from later ones with the same name. */
  readonly id: string
  readonly enabled: boolean
  readonly conninfo: string
  readonly slot: string | null
  readonly publications: readonly string[]
  readonly origin: string
  readonly owner: string
  readonly runAsOwner: boolean
  readonly disableOnError: boolean
  /** True if the publisher must require a password and the connection string must contain one. */
  readonly needsPassword: boolean
  readonly skipLsn: string | null
  /** Schema and name. */
  readonly tables: readonly (readonly [schema: string, name: string])[]
}

export interface PublisherNotice {
  readonly severity: 'NOTICE' | 'WARNING'
  readonly message: string
  readonly hint?: string
}

/** The result of a subscription command on the publisher. */
export interface PublisherResult {
  /** The published tables, if the command requested them. */
  readonly published?: readonly (readonly [schema: string, name: string])[]
  readonly notices: readonly PublisherNotice[]
}

/**
 * The sessions' access to the publishers of subscriptions. All methods throw AllwriteError with PostgreSQL's messages.
 */
export interface Publishers {
  /** Fetches the information that the command needs, and creates the replication slot if the command requests one. */
  prepare(request: SubscriptionRequest, facts: SubscriptionFacts): Promise<PublisherResult>
  /** Drops the slot, waiting for any connection that is streaming from it. */
  dropSlot(facts: SubscriptionFacts): Promise<void>
}
