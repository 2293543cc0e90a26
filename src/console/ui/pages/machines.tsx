/**
 * Two cards of the nodes page: the machines' resources and versions, and the endpoints' connection strings.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { EndpointInfo, MachineInfo, Overview } from '../../api.ts'
import { Card, Command, Meter } from '../components/basics.tsx'
import { Select } from '../components/inputs.tsx'
import { Table, type Column } from '../components/table.tsx'
import { session } from '../data/client.ts'
import { formatBytes, plural, unknown } from '../format.ts'

export function Machines({ cluster: { machines, nodes } }: { readonly cluster: Overview }): VNode {
  const versionsOn = ({ id }: MachineInfo): string =>
    [...new Set(nodes.flatMap(({ machine, postgresVersion }) => (machine === id && postgresVersion) || []))].join(', ')
  const columns: Column<MachineInfo>[] = [
    {
      title: 'Machine',
      kind: 'main',
      cell: ({ id, address }) => (
        <>
          <strong>{id}</strong> <code class="muted">{address}</code>
        </>
      ),
    },
    { title: 'Allwrite', cell: ({ release }) => release ?? unknown },
    { title: 'PostgreSQL', cell: (machine) => versionsOn(machine) || unknown },
    {
      title: 'CPU',
      kind: 'number',
      cell: ({ cpu }) =>
        cpu ? (
          <>
            {cpu.percent}% <span class="faint">of {plural(cpu.cores, 'core')}</span>
            <Meter share={cpu.percent / 100} />
          </>
        ) : (
          unknown
        ),
    },
    {
      title: 'Disk',
      kind: 'wide',
      cell: ({ disk }) =>
        disk ? (
          <span class="nowrap" title={disk.path}>
            {formatBytes(disk.freeBytes)} free <span class="faint">of {formatBytes(disk.totalBytes)}</span>
            <Meter share={1 - disk.freeBytes / disk.totalBytes} />
          </span>
        ) : (
          unknown
        ),
    },
  ]
  return (
    <Card
      title="Machines"
      note={machines.length === 1 ? 'To tolerate the loss of a machine, join two more' : undefined}
    >
      <Table label="Machines" columns={columns} rows={machines} keyOf={({ id }) => id} />
    </Card>
  )
}

const purposes: Readonly<Record<EndpointInfo['kind'], string>> = {
  cluster: 'Reads and writes',
  reader: 'Reads only',
  pinned: 'All sessions on one node',
  any: 'Any node, regardless of lag',
}

export function ConnectionStrings({ cluster: { endpoints, databases } }: { readonly cluster: Overview }): VNode {
  const [database, setDatabase] = useState('postgres')
  const role = encodeURIComponent(session.value?.user?.role ?? 'postgres')
  const columns: Column<EndpointInfo>[] = [
    {
      title: 'Endpoint',
      kind: 'wide',
      cell: ({ name, kind }) => (
        <>
          <strong>{name}</strong>
          <small class="nowrap">{purposes[kind]}</small>
        </>
      ),
    },
    {
      title: 'URL on this machine, without the password',
      kind: 'main',
      cell: ({ address }) => (
        <Command kind="URL" text={`postgresql://${role}@${address}/${encodeURIComponent(database)}`} />
      ),
    },
  ]
  return (
    <Card
      title="Connection strings"
      actions={
        <Select
          label="Database"
          options={databases.map((name) => [name, name])}
          value={database}
          onChange={setDatabase}
        />
      }
    >
      <Table label="Connection strings" columns={columns} rows={endpoints} keyOf={({ name }) => name} />
    </Card>
  )
}
