/**
 * Applies `Filters`, `MaxRecords` and `Marker` to the result of a Describe action. Pure.
 *
 * @module
 */
import { invalidValue } from './errors.ts'
import { identifierOf, type Parameters } from './parameters.ts'

export const listingParameters = ['Filters', 'MaxRecords', 'Marker'] as const

const recordsMax = 100

const markerOf = (key: string): string => Buffer.from(`<${key}>`).toString('base64url')

function keyOfMarker(marker: string | undefined): string {
  if (!marker) return ''
  const key = Buffer.from(marker, 'base64url').toString().slice(1, -1)
  if (markerOf(key) !== marker) throw invalidValue('Marker must be the value that the previous page returned.')
  return key
}

/**
 * Returns one page. The marker is the key of the page's last item, so a deletion between two requests skips nothing.
 * @param keyOf returns a unique key, by which the items are sorted
 * @param filters for each filter name, returns the item's value
 */
export function pageOf<Item>(
  items: readonly Item[],
  parameters: Parameters,
  keyOf: (item: Item) => string,
  filters: Readonly<Record<string, (item: Item) => string | readonly string[]>> = {},
): { readonly page: readonly Item[]; readonly Marker: string | undefined } {
  const conditions = (parameters.structures('Filters') ?? []).map((filter) => {
    const name = filter.required('Name')
    const valueOf = Object.hasOwn(filters, name) ? filters[name] : undefined
    if (valueOf === undefined)
      throw invalidValue(`Unknown filter "${name}". Supported filters: ${Object.keys(filters).join(', ') || 'none'}.`)
    const wanted = (filter.texts('Values') ?? []).map(identifierOf)
    return (item: Item) => [valueOf(item)].flat().some((value) => wanted.includes(value.toLowerCase()))
  })
  const after = keyOfMarker(parameters.text('Marker'))
  const count = parameters.integer('MaxRecords', 1, recordsMax) ?? recordsMax
  const remaining = items
    .filter((item) => keyOf(item) > after && conditions.every((matches) => matches(item)))
    .toSorted((one, other) => (keyOf(one) < keyOf(other) ? -1 : 1))
  const last = remaining.length > count ? remaining[count - 1] : undefined
  return {
    page: remaining.slice(0, count),
    Marker: last === undefined ? undefined : markerOf(keyOf(last)),
  }
}
