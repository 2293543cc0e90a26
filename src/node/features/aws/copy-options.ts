/**
 * Parses the `options` argument of an import or export with PostgreSQL's parser, and rebuilds it from the parse tree.
 * A superuser runs the resulting COPY, so none of the user's text reaches it unquoted. PostgreSQL validates the values.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { quoteIdentifier, quoteLiteral } from '../../../core/quote.ts'
import { constant, list, names, parse, text, tree, unwrap, type Tree } from '../../feature-api.ts'
import { callError, invalidArgument } from './errors.ts'
import { exportFileBytes, exportFileMebibytesMax, mebibyte } from './limits.ts'

/** A constant, a list of columns, all columns, or no value. */
type OptionValue = string | readonly string[] | typeof allColumns | undefined
type CopyOptions = Map<string, OptionValue>

const allColumns = Symbol('*')

export interface ImportFormat {
  /** The options of the COPY into the staging table. */
  readonly sql: string
  readonly isBinary: boolean
  /** True if COPY ignores the first line. */
  readonly skipsHeader: boolean
}

/** The settings with which the agent formats exported rows as COPY TO would. */
export interface ExportFormat {
  readonly format: 'text' | 'csv' | 'binary'
  readonly delimiter: string
  readonly null: string
  readonly header: boolean
  readonly quote: string
  readonly escape: string
  readonly forceQuote: readonly string[] | 'all'
  /** Undefined means the client encoding. */
  readonly encoding: string | undefined
  readonly gzip: boolean
  /** The uncompressed size at which an object is full. */
  readonly fileBytes: number
}

function parseCopy(options: string): Tree | undefined {
  const parsed = parse(`COPY t FROM STDIN ${options}`)
  return parsed.kind === 'statements' && parsed.pieces.length === 1 ? parsed.pieces[0]?.body : undefined
}

/** Accepts both syntaxes of COPY, and the newer one also without its parentheses. */
function parseOptions(given: string): CopyOptions {
  const copy = parseCopy(given) ?? parseCopy(`(${given}\n)`)
  if (copy === undefined)
    throw callError('42601', 'syntax error in the COPY options', { hint: 'For example: (format csv, header true).' })
  if (copy['whereClause'] !== undefined)
    throw callError('42601', 'WHERE is not allowed in the COPY options', { hint: 'Filter the rows in a query.' })
  const options: CopyOptions = new Map()
  for (const item of list(copy['options'])) {
    const { defname, arg } = tree(tree(item)['DefElem'])
    const name = text(defname) ?? ''
    if (options.has(name)) throw callError('42601', 'conflicting or redundant options')
    const { type, body } = unwrap(arg)
    options.set(name, type === 'A_Star' ? allColumns : type === 'List' ? names(body['items']) : constant(arg))
  }
  return options
}

function sqlOfValue(name: string, value: OptionValue): string {
  if (value === undefined) return ''
  if (value === allColumns) return '*'
  if (typeof value !== 'string') return `(${value.map(quoteLiteral).join(', ')})`
  // A Boolean option accepts the numbers 0 and 1, but not the strings.
  return (name === 'header' || name === 'freeze') && /^\d+$/.test(value) ? value : quoteLiteral(value)
}

const sqlOf = (options: CopyOptions): string =>
  options.size === 0
    ? ''
    : `(${[...options].map(([name, value]) => `${quoteIdentifier(name)} ${sqlOfValue(name, value)}`).join(', ')})`

const hasHeader = (options: CopyOptions): boolean =>
  options.has('header') && !/^(?:false|off|0)$/i.test(text(options.get('header')) ?? '')

/** Removes Allwrite's own option `compression`. Returns true if it requests gzip. */
function takeCompression(options: CopyOptions): boolean {
  const value = options.has('compression') ? options.get('compression') : 'none'
  if (value !== 'gzip' && value !== 'none')
    throw invalidArgument('invalid compression', 'Available values: gzip, none.')
  options.delete('compression')
  return value === 'gzip'
}

/** Removes Allwrite's own option `file_size_mb`. Returns the size in bytes. */
function takeFileSize(options: CopyOptions): number {
  const size = Number(text(options.get('file_size_mb')))
  if (!options.delete('file_size_mb')) return exportFileBytes
  if (Number.isInteger(size) && size >= 1 && size <= exportFileMebibytesMax) return size * mebibyte
  throw invalidArgument('invalid file_size_mb', `Specify an integer from 1 to ${exportFileMebibytesMax}.`)
}

/** @throws AllwriteError */
export function parseImportOptions(given: string): ImportFormat {
  const options = parseOptions(given)
  if (options.has('default'))
    throw new AllwriteError('unsupported', 'the COPY option DEFAULT is not supported in an import from S3', {
      hint: 'Omit the column from the column list, or import into a staging table.',
    })
  // An import accepts the options of its export, and detects gzip by itself. FREEZE would apply to the staging table only.
  takeCompression(options)
  takeFileSize(options)
  options.delete('freeze')
  return {
    sql: sqlOf(options),
    isBinary: options.get('format') === 'binary',
    skipsHeader: hasHeader(options) && !/^match$/i.test(text(options.get('header')) ?? ''),
  }
}

/**
 * @returns the format, and the options for a COPY of no columns, with which PostgreSQL must validate that format
 * @throws AllwriteError
 */
export function parseExportOptions(given: string): { readonly sql: string; readonly format: ExportFormat } {
  const options = parseOptions(given)
  const gzip = takeCompression(options)
  const fileBytes = takeFileSize(options)
  const textOf = (name: string): string | undefined => text(options.get(name))
  const name = textOf('format')
  const isCsv = name === 'csv'
  const quote = textOf('quote') ?? '"'
  const forced = options.get('force_quote')
  if (typeof forced === 'object') options.set('force_quote', allColumns)
  return {
    sql: sqlOf(options),
    format: {
      format: isCsv || name === 'binary' ? name : 'text',
      delimiter: textOf('delimiter') ?? (isCsv ? ',' : '\t'),
      null: textOf('null') ?? (isCsv ? '' : '\\N'),
      header: hasHeader(options),
      quote,
      escape: textOf('escape') ?? quote,
      forceQuote: forced === allColumns ? 'all' : typeof forced === 'object' ? forced : [],
      encoding: textOf('encoding'),
      gzip,
      fileBytes,
    },
  }
}
