/**
 * Writes the XML of the AWS Query protocol. Pure.
 *
 * @module
 */

/** An undefined value is omitted. The elements of an array are called `member`. */
export type XmlValue = string | number | boolean | Date | undefined | NamedList | readonly XmlValue[] | XmlFields

export interface XmlFields {
  readonly [name: string]: XmlValue
}

/** A list whose elements have another name than `member`. With a wrong name, the JavaScript SDK sees an empty list. */
export class NamedList {
  readonly elementName: string
  readonly items: readonly XmlValue[]

  constructor(elementName: string, items: readonly XmlValue[]) {
    this.elementName = elementName
    this.items = items
  }
}

export const xmlDocument = (name: string, namespace: string, fields: XmlFields): string =>
  `<${name} xmlns="${namespace}">${contentOf(fields)}</${name}>\n`

const element = (name: string, value: XmlValue): string =>
  value === undefined ? '' : `<${name}>${contentOf(value)}</${name}>`

const isArray = (value: XmlValue): value is readonly XmlValue[] => Array.isArray(value)

function contentOf(value: NonNullable<XmlValue>): string {
  if (typeof value !== 'object') return escape(String(value))
  if (value instanceof Date) return value.toISOString()
  if (value instanceof NamedList) return value.items.map((item) => element(value.elementName, item)).join('')
  if (isArray(value)) return contentOf(new NamedList('member', value))
  return Object.entries(value)
    .map(([name, field]) => element(name, field))
    .join('')
}

/** XML cannot represent most control characters, even as references. */
const escape = (text: string): string =>
  text.replaceAll(/[^\t\n\r -\uFFFD]/g, '\uFFFD').replaceAll(/[&<>\r]/g, (symbol) => `&#${symbol.charCodeAt(0)};`)
