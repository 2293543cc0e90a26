// The preStop hook of a machine (ADR 103). When it exits, Kubernetes sends SIGTERM. The argument is the name of the peer service.
const { spawn } = require('node:child_process')
const { lookup } = require('node:dns')

// The services still send new connections to the pod for a moment.
setTimeout(() => {
  const stop = spawn('allwrite', ['stop', '--wait'], { stdio: ['ignore', 'ignore', 'pipe'] })
  stop.on('exit', () => process.exit())
  // If the container exits before its hook, Kubernetes reports a failed hook.
  stop.stderr.on('data', (text) => text.includes('stopping') && stop.kill())

  // If the service was deleted, all pods are meant to stop. An outage of DNS has another error code.
  let misses = 0
  const onLookup = (error) => {
    misses = error?.code === 'ENOTFOUND' ? misses + 1 : 0
    if (misses === 5) stop.kill()
  }
  setInterval(() => lookup(process.argv[1], onLookup), 2000)
}, 5000)
