/** Gives sysbench's scripts and those of pgbench one interface. */
import { measure, prepare } from './sysbench.mjs'
import { measureTpcb, pgbenchScripts, prepareTpcb } from './tpcb.mjs'

const isOfPgbench = (script) => Object.hasOwn(pgbenchScripts, script)

/** Returns false for TPC-B on MariaDB, to which pgbench cannot connect. */
export const supports = ([{ driver }], script) => !isOfPgbench(script) || driver === 'pgsql'

export const prepareWorkloads = async (targets, scripts, size) => {
  await prepare(targets[0], size)
  if (scripts.some(isOfPgbench) && supports(targets, 'tpcb')) await prepareTpcb(targets[0])
}

/** Like `measure` in sysbench.mjs. TPC-B uses only the first target, and reports neither latency nor errors. */
export const measureWorkload = (targets, script, clients, seconds, size, onSecond) =>
  isOfPgbench(script)
    ? measureTpcb(targets[0], script, clients, seconds, onSecond)
    : measure(targets, script, clients, seconds, size, onSecond)
