/**
 * The time travel page: how far back the cluster can go, undo, backtracks, and the history of a row.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { Overview } from '../../../api.ts'
import { PageHeader } from '../../components/basics.tsx'
import { Loaded } from '../../components/feedback.tsx'
import { Segmented } from '../../components/inputs.tsx'
import { isAdmin } from '../../data/client.ts'
import { useQuery } from '../../data/hooks.ts'
import { Backtrack } from './backtrack.tsx'
import { RowHistoryCard } from './row-history.tsx'
import { Undo } from './undo.tsx'

const tools = [
  ['undo', 'Undo transactions'],
  ['backtrack', 'Backtrack'],
] as const

export function TimeTravelPage({ cluster: { databases } }: { readonly cluster: Overview }): VNode {
  const polled = useQuery('timeline', {})
  const [tool, setTool] = useState<'undo' | 'backtrack'>('undo')
  const canAct = polled.data?.backtrack != null && isAdmin()
  const initialScope = {
    database: databases.find((name) => name === 'postgres') ?? databases[0] ?? 'postgres',
    table: '',
  }
  return (
    <>
      <PageHeader
        title="Time travel"
        summary="Undo single transactions and keep all later work, or backtrack tables to an earlier state."
      >
        {canAct && <Segmented label="Tool" options={tools} value={tool} onChange={setTool} />}
      </PageHeader>
      <Loaded from={polled}>
        {(timeline) => (
          <>
            {canAct && tool === 'undo' ? (
              <Undo timeline={timeline} databases={databases} initialScope={initialScope} />
            ) : (
              <Backtrack
                timeline={timeline}
                databases={databases}
                initialScope={initialScope}
                onBacktracked={polled.reload}
              />
            )}
            {canAct && <RowHistoryCard databases={databases} initialScope={initialScope} />}
          </>
        )}
      </Loaded>
    </>
  )
}
