/**
 * The entry point of a parser thread (parser-thread.ts).
 *
 * @module
 */
import { workerData } from 'node:worker_threads'
import { ThreadLink, type LinkEnd } from '../../../threads/link.ts'
import { statementRules } from '../../features.ts'
import { createStatementClassifier, loadParser } from '../../statement/index.ts'
import { createCatalogFacts } from '../thread/catalog.ts'
import { parserServiceName, type CatalogService, type ParserService } from './protocol.ts'

const link = new ThreadLink(workerData as LinkEnd)
const loaded = loadParser()

link.serve<ParserService>(parserServiceName, {
  async classify({ text, facts, summary, catalogState }, catalog) {
    await loaded
    const catalogFacts = createCatalogFacts(link.remote<CatalogService>(catalog), summary)
    const classifier = createStatementClassifier({
      rules: statementRules,
      catalogFacts,
      catalogState,
      cacheBytesMax: 1,
    })
    return classifier.classify(text, facts)
  },
})
