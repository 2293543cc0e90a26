/** Gives sysbench's scripts and the script `tpcb` one interface. */
import { measure, prepare } from './sysbench.mjs'
import { measureTpcb, prepareTpcb } from './tpcb.mjs'

/** Returns false for TPC-B on MariaDB, to which pgbench cannot connect. */
export const supports = ([{ driver }], script) => script !== 'tpcb' || driver === 'pgsql'

export const prepareWorkloads = async (targets, scripts, size) => {
  await prepare(targets[0], size)
  if (scripts.includes('tpcb') && supports(targets, 'tpcb')) await prepareTpcb(targets[0])
}

/** Like `measure` in sysbench.mjs. TPC-B uses only the first target, and reports neither latency nor errors. */
export const measureWorkload = (targets, script, clients, seconds, size, onSecond) =>
  script === 'tpcb'
    ? measureTpcb(targets[0], clients, seconds, onSecond)
    : measure(targets, script, clients, seconds, size, onSecond)
