/**
 * The key of a pooled connection's row in `allwrite.connection` (catalog/sql/session/outcome.sql).
 *
 * Every commit leaves a version of that row. While an old snapshot is open, no server can remove them, and each lookup of the key
 * visits them all. Now and then a transaction therefore gives the row a new key: the connection's ID, `n` and a number.
 *
 * @module
 */

/** The number of commits after which the key changes. */
const commitsPerKey = 200

export class ConnectionRow {
  readonly #id: string
  #renames = 0
  #commits = 0
  /** Empty if the pool does not count commits. */
  key: string
  /** The key that the next committing transaction must give to the row, if a change is due. */
  nextKey: string | undefined

  constructor(id: string) {
    this.#id = this.key = id
  }

  /** Records a commit that has been counted in the row. */
  counted(): void {
    if (++this.#commits >= commitsPerKey) this.nextKey = `${this.#id}n${this.#renames + 1}`
  }

  /** Records that a transaction which changed the key to {@link nextKey} has committed. */
  renamed(): void {
    this.key = this.nextKey ?? this.key
    this.nextKey = undefined
    this.#renames += 1
    this.#commits = 0
  }
}
