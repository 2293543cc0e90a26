/**
 * Classifies a SQL string by the cheapest method that applies: a keyword match for one-word statements, then a cache
 * lookup with blanked literals, then the parser.
 *
 * @module
 */
import { randomBytes as cryptoRandomBytes } from 'node:crypto'
import { longTextMin, parsedTextMax } from '../../wire/sql-length.ts'
import { createClassificationCache } from './cache.ts'
import { classifyStatement } from './classify.ts'
import type { ClassifiedQuery, ClassifiedStatement, CatalogFacts, SessionFacts } from './contract.ts'
import { blankLiterals } from './parse/lexer.ts'
import type { Blanked } from './parse/lexer.ts'
import { parse } from '../parser/parser.ts'
import { refuse } from './unsupported.ts'
import { parsedQueryMax, worstCaseOf } from './unparsed.ts'
import type { RandomBytes } from './roles.ts'
import type { StatementRule } from './rules.ts'

export interface ClassifierOptions {
  readonly catalogFacts: CatalogFacts
  /** The initial {@link StatementClassifier.state}. @default 0 */
  readonly catalogState?: number
  readonly rules: readonly StatementRule[]
  /** The size limit of the classification cache, in estimated bytes. */
  readonly cacheBytesMax: number
  /** The source of password salts. Defaults to node:crypto. */
  readonly randomBytes?: RandomBytes
  /** If false, every SQL string goes to the parser. For tests and benchmarks. */
  readonly fastPath?: boolean
}

export interface StatementClassifier {
  /** Classifies a SQL string. Never throws, and always returns at least one statement. */
  classify(text: string, facts?: SessionFacts): ClassifiedQuery
  /** Replaces the context after a catalog change, and clears the cached classifications. */
  setContext(catalogFacts: CatalogFacts): void
  /** The number of calls to `setContext` so far. */
  readonly state: number
  /** The current context. */
  readonly catalogFacts: CatalogFacts
}

/** The facts of a new session. */
export const freshSession: SessionFacts = { standardConformingStrings: true, temporaryObjects: false }

/** The first words of statements whose classification does not depend on any literal. */
const blankable = new Set(['select', 'insert', 'update', 'delete', 'with', 'values', 'table', 'merge', '('])

/** SQL strings up to this length are checked for one-word statements. */
const wordMax = 24

/** Creates a classifier, which all sessions of a node share. `loadParser()` must have resolved first. */
export function createStatementClassifier(options: ClassifierOptions): StatementClassifier {
  const cache = createClassificationCache(options.cacheBytesMax)
  const fastPath = options.fastPath ?? true
  const randomBytes = options.randomBytes ?? ((count) => cryptoRandomBytes(count))
  const { rules } = options
  const prefilters = rules.flatMap((rule) => rule.mayRewrite ?? [])
  const mayRewrite = (text: string): boolean => {
    for (const passes of prefilters) if (passes(text)) return true
    return false
  }
  let catalogFacts = options.catalogFacts
  let state = options.catalogState ?? 0

  function classify(text: string, facts: SessionFacts = freshSession): ClassifiedQuery {
    if (!facts.standardConformingStrings && text.includes('\\')) return single(backslashRefused(text))
    if (!fastPath) return slow(text, facts)
    const word = text.length <= wordMax ? wordStatement(text) : undefined
    if (word !== undefined) return word
    const blanked = blankLiterals(text, parsedQueryMax)
    if (blanked !== undefined && blankable.has(blanked.firstWord)) return blankedQuery(text, blanked, facts)
    // Sessions with temporary objects use separate cache keys. No valid SQL starts with this character.
    const key = facts.temporaryObjects ? `\u0001${text}` : text
    const kept = cache.exact(key)
    if (kept !== undefined) return kept
    const query = slow(text, facts)
    if (query.statements.every(mayKeep)) cache.keepExact(key, query)
    return query
  }

  function blankedQuery(text: string, blanked: Blanked, facts: SessionFacts): ClassifiedQuery {
    if (blanked.key === undefined) {
      const huge = hugeStatement(text, blanked, catalogFacts, state)
      return huge === undefined ? slow(text, facts) : single(huge)
    }
    const key = facts.temporaryObjects ? `\u0001${blanked.key}` : blanked.key
    const kept = cache.template(key, text)
    if (kept !== undefined) return kept
    // Rewritten statements are cached by exact SQL. This suffices because queries that use row tokens usually have
    // parameters.
    const exactKey = text.length <= parsedTextMax && mayRewrite(text) ? `\u0002${key}\u0002${text}` : undefined
    const rewritten = exactKey === undefined ? undefined : cache.exact(exactKey)
    if (rewritten !== undefined) return rewritten
    // Literals do not affect the classification. If they make the SQL too long for the parser, parse the blanked SQL.
    const judged = text.length > parsedTextMax ? blanked.key : text
    const query = slow(judged, facts)
    const [only] = query.statements
    // A rewritten statement cannot serve as a template. Nor can a syntax error, which may be inside a blanked literal.
    if (query.statements.length === 1 && only !== undefined && mayKeep(only) && only.text === judged) {
      cache.keepTemplate(key, only)
      return judged === text ? query : single({ ...only, text })
    }
    if (exactKey !== undefined && judged === text && query.statements.every(mayKeep)) cache.keepExact(exactKey, query)
    return judged === text ? query : single(tooLarge(text))
  }

  function slow(text: string, facts: SessionFacts): ClassifiedQuery {
    if (text.length > parsedTextMax) return single(tooLarge(text))
    const parsed = parse(text)
    if (parsed.kind === 'syntax_error') return single({ kind: 'invalid', text, tag: '', offset: 0 })
    if (parsed.kind === 'too_complex') return single(tooComplex(text))
    if (parsed.pieces.length === 0) return single({ kind: 'empty', text, tag: '', offset: 0 })
    try {
      const deps = { catalogFacts, catalogState: state, facts, randomBytes, rules }
      return { statements: parsed.pieces.map((piece) => classifyStatement(piece, deps)) }
    } catch (error) {
      // A RangeError is a stack overflow on a tree nested thousands of levels deep. Any other error is a bug and must
      // propagate.
      if (error instanceof RangeError) return single(tooComplex(text))
      throw error
    }
  }

  return {
    classify,
    setContext(next) {
      catalogFacts = next
      state += 1
      cache.clear()
    },
    get state() {
      return state
    },
    get catalogFacts() {
      return catalogFacts
    },
  }
}

/** Returns true if the classification of this SQL would block the thread for long, because it needs a large parse tree. */
export function needsLongParse(text: string): boolean {
  if (text.length < longTextMin || text.length > parsedTextMax) return false
  const blanked = blankLiterals(text, parsedQueryMax)
  return (
    blanked === undefined || !blankable.has(blanked.firstWord) || (blanked.key === undefined && !needsNoParser(blanked))
  )
}

/** SELECT INTO is DDL, and only the parser can distinguish that INTO from a column of the same name. */
const needsNoParser = ({ firstWord, into }: Blanked): boolean =>
  firstWord === 'select' ? !into : firstWord === 'insert' || firstWord === 'update' || firstWord === 'delete'

function single(statement: ClassifiedStatement): ClassifiedQuery {
  return { statements: [statement] }
}

/**
 * Returns whether a classification may be cached. Statements that may contain passwords never are. Syntax errors and
 * rejections are not worth caching.
 */
function mayKeep(statement: ClassifiedStatement): boolean {
  if (statement.kind === 'concurrently') return statement.request.kind !== 'subscription'
  return statement.kind !== 'journaled' && statement.kind !== 'invalid' && statement.kind !== 'refused'
}

const oneWord = /^[ \t\r\n]*(begin|commit|end|rollback|abort)[ \t\r\n]*;?[ \t\r\n]*$/i

function wordStatement(text: string): ClassifiedQuery | undefined {
  const word = oneWord.exec(text)?.[1]?.toLowerCase()
  if (word === undefined) return undefined
  if (word === 'begin') return single({ kind: 'begin', text, tag: 'BEGIN', offset: 0, modes: {} })
  if (word === 'commit' || word === 'end')
    return single({ kind: 'commit', text, tag: 'COMMIT', offset: 0, chain: false })
  return single({ kind: 'rollback', text, tag: 'ROLLBACK', offset: 0, chain: false })
}

/**
 * Classifies a single INSERT, UPDATE, DELETE or SELECT without parsing it, assuming the worst case. The lexer has shown
 * that it is one statement, and no other statement in the grammar starts with these words.
 */
function hugeStatement(
  text: string,
  blanked: Blanked,
  facts: CatalogFacts,
  catalogState: number,
): ClassifiedStatement | undefined {
  const { firstWord } = blanked
  if (!needsNoParser(blanked)) return undefined
  const returnsRows = firstWord === 'select' || blanked.returning
  return worstCaseOf({ text, tag: firstWord.toUpperCase(), offset: 0, returnsRows }, facts, catalogState)
}

function backslashRefused(text: string): ClassifiedStatement {
  return refuse(text, '', 0, 'a backslash while standard_conforming_strings is off', {
    detail: 'The agent parses string literals as standard-conforming.',
    hint: 'SET standard_conforming_strings = on.',
  })
}

function tooLarge(text: string): ClassifiedStatement {
  return {
    kind: 'refused',
    text,
    tag: '',
    offset: 0,
    message: `SQL string of ${text.length} characters is too large`,
    detail: `The limit is ${parsedTextMax} characters, except for a single SELECT, INSERT, UPDATE or DELETE.`,
    hint: 'Send the statements separately, or send large values as parameters or with COPY.',
    sqlState: '54000',
  }
}

function tooComplex(text: string): ClassifiedStatement {
  return {
    kind: 'refused',
    text,
    tag: '',
    offset: 0,
    message: 'statement too complex',
    detail: 'The agent’s parser ran out of stack or memory.',
    hint: 'Split the statement.',
    sqlState: '54001',
  }
}
