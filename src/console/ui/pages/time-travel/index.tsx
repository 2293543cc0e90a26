/**
 * The time travel page: how far back the cluster can go, backtracks, and the history of a row.
 *
 * @module
 */
import type { VNode } from 'preact'
import type { Overview } from '../../../api.ts'
import { PageHeader } from '../../components/basics.tsx'
import { Loaded } from '../../components/feedback.tsx'
import { isAdmin } from '../../data/client.ts'
import { useQuery } from '../../data/hooks.ts'
import { Backtrack } from './backtrack.tsx'
import { RowHistoryCard } from './row-history.tsx'

export function TimeTravelPage({ cluster: { databases } }: { readonly cluster: Overview }): VNode {
  const polled = useQuery('timeline', {})
  const initialScope = {
    database: databases.find((name) => name === 'postgres') ?? databases[0] ?? 'postgres',
    table: '',
  }
  return (
    <>
      <PageHeader
        title="Time travel"
        summary="Return tables to an earlier state while clients stay connected, or look up how a row has changed."
      />
      <Loaded from={polled}>
        {(timeline) => (
          <>
            <Backtrack
              timeline={timeline}
              databases={databases}
              initialScope={initialScope}
              onBacktracked={polled.reload}
            />
            {timeline.backtrack !== null && isAdmin() && (
              <RowHistoryCard databases={databases} initialScope={initialScope} />
            )}
          </>
        )}
      </Loaded>
    </>
  )
}
