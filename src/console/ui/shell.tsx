/**
 * The frame around every page of a logged-in user: navigation, account controls and the state of the connection.
 *
 * @module
 */
import type { ComponentType, VNode } from 'preact'
import { useEffect, useRef } from 'preact/hooks'
import type { Overview } from '../api.ts'
import { Empty, Notice, PageHeader, Skeleton } from './components/basics.tsx'
import { Brand } from './components/brand.tsx'
import { showToast, Toasts } from './components/feedback.tsx'
import { Icon, type IconName } from './components/icon.tsx'
import { command, isAdmin, session, toApiError } from './data/client.ts'
import { followOverview, isDisconnected, overview } from './data/live.ts'
import { formatTime } from './format.ts'
import { ConflictsPage } from './pages/conflicts.tsx'
import { LoadPage } from './pages/load/index.tsx'
import { NodesPage } from './pages/nodes.tsx'
import { OverviewPage } from './pages/overview/index.tsx'
import { SessionsPage } from './pages/sessions.tsx'
import { StatementsPage } from './pages/statements.tsx'
import { TablesPage } from './pages/tables.tsx'
import { TimeTravelPage } from './pages/time-travel/index.tsx'
import { focusHeading, path } from './router.ts'
import { theme, toggleTheme } from './theme.ts'

interface Page {
  readonly path: string
  readonly title: string
  readonly icon: IconName
  readonly Content: ComponentType<{ readonly cluster: Overview }>
}

const pages: readonly Page[] = [
  { path: '/', title: 'Overview', icon: 'overview', Content: OverviewPage },
  { path: '/load', title: 'Load', icon: 'load', Content: LoadPage },
  { path: '/conflicts', title: 'Conflicts', icon: 'conflicts', Content: ConflictsPage },
  { path: '/sessions', title: 'Sessions', icon: 'sessions', Content: SessionsPage },
  { path: '/statements', title: 'Statements', icon: 'statements', Content: StatementsPage },
  { path: '/tables', title: 'Tables', icon: 'database', Content: TablesPage },
  { path: '/time-travel', title: 'Time travel', icon: 'history', Content: TimeTravelPage },
  { path: '/nodes', title: 'Nodes', icon: 'nodes', Content: NodesPage },
]

function Account(): VNode {
  const logOut = (): void =>
    void command('logout', {}).then(
      (info) => (session.value = info),
      (thrown: unknown) => showToast('bad', `Could not log out. ${toApiError(thrown).message}.`),
    )
  const themeLabel = theme.value === 'dark' ? 'Switch to the light theme' : 'Switch to the dark theme'
  return (
    <div class="account">
      <p>
        <strong>{session.value?.user?.role ?? 'One-time link'}</strong>
        <span class="faint">{isAdmin() ? 'Administrator' : 'Read-only'}</span>
      </p>
      <button
        type="button"
        class="button square quiet"
        aria-label={themeLabel}
        title={themeLabel}
        onClick={toggleTheme}
      >
        <Icon name={theme.value === 'dark' ? 'sun' : 'moon'} />
      </button>
      <button type="button" class="button square quiet" aria-label="Log out" title="Log out" onClick={logOut}>
        <Icon name="logout" />
      </button>
    </div>
  )
}

const NotFound = (): VNode => (
  <>
    <PageHeader title="Page not found" summary="The console has no page at this address." />
    <div class="card">
      <Empty icon="search" title="Nothing to show here">
        <p>
          Return to the <a href="#/">overview</a>.
        </p>
      </Empty>
    </div>
  </>
)

function Main({ page }: { readonly page: Page | undefined }): VNode {
  const cluster = overview.value
  const Content = page?.Content ?? NotFound
  return (
    <main class={isDisconnected.value ? 'page stale' : 'page'}>
      {isDisconnected.value && (
        <div class="connection" role="alert">
          <Notice tone="warn" icon="busy" title="Connection lost. Reconnecting…">
            <p>
              {cluster !== undefined && `This page shows the cluster as it was at ${formatTime(cluster.time)}. `}
              {cluster?.demo === undefined
                ? 'The nodes may still be serving. If the cluster has other machines, open the console of one of them.'
                : 'If you stopped the demo, you can close this tab.'}
            </p>
          </Notice>
        </div>
      )}
      {cluster === undefined ? (
        <div class="card">
          <Skeleton />
        </div>
      ) : (
        <Content cluster={cluster} />
      )}
    </main>
  )
}

export function Shell(): VNode {
  const page = pages.find((candidate) => candidate.path === path.value)
  const shownPath = useRef(path.value)
  useEffect(followOverview, [])
  useEffect(() => {
    document.title = `${page?.title ?? 'Page not found'} · Allwrite`
    if (shownPath.current === path.value) return
    shownPath.current = path.value
    scrollTo(0, 0)
    focusHeading()
  }, [path.value])
  return (
    <div class="shell">
      <button type="button" class="button skip-link" onClick={focusHeading}>
        Skip to content
      </button>
      <header class="sidebar-track">
        <div class="sidebar">
          <Brand />
          <nav class="navigation" aria-label="Pages">
            {pages.map((item) => (
              <a key={item.path} href={`#${item.path}`} aria-current={item === page ? 'page' : undefined}>
                <Icon name={item.icon} />
                {item.title}
              </a>
            ))}
          </nav>
          <Account />
        </div>
      </header>
      <Main page={page} />
      <Toasts />
    </div>
  )
}
