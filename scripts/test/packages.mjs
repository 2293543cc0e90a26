/**
 * The third-party programs that tests use. If run as root on Debian, installs the missing ones. Otherwise reports which
 * tests will be skipped.
 */
import { spawnSync } from 'node:child_process'
import { accessSync, constants, existsSync } from 'node:fs'
import { delimiter, join } from 'node:path'

/** Builds the entries for libraries. They are detected by the copyright file that every Debian package installs. */
const libraries = (language, names) =>
  Object.fromEntries(
    names.split(' ').map((name) => [`/usr/share/doc/${language}-${name}/copyright`, `${language}-${name}`]),
  )

/** The dependencies of Debian's mailman3 and tryton-server, which overlap. */
const pythonApplications = {
  ...libraries(
    'python3',
    'aiosmtpd alembic authheaders authres click dateutil dnspython falcon flufl.bounce flufl.i18n flufl.lock gunicorn importlib-resources lazr.config passlib psycopg2 public requests sqlalchemy zope.component zope.configuration zope.event',
  ),
  ...libraries(
    'python3',
    'bcrypt defusedxml genshi lxml pkg-resources polib relatorio simpleeval sql stdnum werkzeug wrapt',
  ),
}

/**
 * Maps a path prefix of test files to their requirements. Each requirement maps a program or path to its Debian
 * package.
 */
const needs = {
  'test/': {
    psql: 'postgresql-client',
    pgbench: 'postgresql-contrib',
  },
  'testing/etcd': {
    etcd: 'etcd-server',
  },
  'test/system/': {
    etcd: 'etcd-server',
  },
  'test/system/clock.': { faketime: 'faketime' },
  'test/system/pool.': {
    'prometheus-pgbouncer-exporter': 'prometheus-pgbouncer-exporter',
  },
  // Small packages that the helpers of many files use.
  'test/full/': {
    curl: 'curl',
    etcd: 'etcd-server',
    etcdctl: 'etcd-client',
    ip: 'iproute2',
    nft: 'nftables',
    strace: 'strace',
  },
  'test/full/audit-trail.': { logger: 'bsdutils' },
  'test/full/clock.': { faketime: 'faketime' },
  'test/full/clone.': { 'mkfs.xfs': 'xfsprogs' },
  'test/full/endpoints.': { haproxy: 'haproxy' },
  'test/full/framework-databases.': {
    ...libraries('python3', 'django psycopg2'),
    ...libraries('ruby', 'activerecord pg railties'),
  },
  'test/full/import.': { '/usr/lib/postgresql/15/bin/initdb': 'postgresql-15' },
  'test/full/install.': { sudo: 'sudo', 'systemd-analyze': 'systemd' },
  'test/full/login-methods.': { '/usr/sbin/slapd': 'slapd' },
  'test/full/manual.': { sudo: 'sudo' },
  'test/full/monitoring.': { prometheus: 'prometheus' },
  'test/full/reload.': { 'systemd-notify': 'systemd' },
  'test/full/sysbench.': { sysbench: 'sysbench' },
  'test/suites/': {
    go: 'golang-go',
    '/usr/share/gocode/src/github.com/jackc/pgx/v4': 'golang-github-jackc-pgx-v4-dev',
    '/usr/share/gocode/src/github.com/lib/pq': 'golang-github-lib-pq-dev',
    '/usr/lib/python3/dist-packages/pytest': 'python3-pytest',
    '/usr/lib/python3/dist-packages/psycopg': 'python3-psycopg',
    '/usr/lib/python3/dist-packages/psycopg2': 'python3-psycopg2',
    '/usr/lib/python3/dist-packages/sqlalchemy': 'python3-sqlalchemy',
    '/usr/share/gocode/src/github.com/jackc/pgmock': 'golang-github-jackc-pgmock-dev',
    '/usr/share/java/postgresql.jar': 'libpostgresql-jdbc-java',
    javac: 'default-jdk-headless',
    '/usr/lib/postgresql/15/bin/initdb': 'postgresql-15',
    pgcli: 'pgcli',
    pgloader: 'pgloader',
    'prometheus-postgres-exporter': 'prometheus-postgres-exporter',
  },
  // The dependencies of Debian's packages of the applications. Those packages themselves are not installed, because they
  // come with services.
  'test/applications/mailman.': pythonApplications,
  'test/applications/tryton.': pythonApplications,
  'test/applications/redmine.': {
    thin: 'thin',
    ...libraries(
      'ruby',
      'actionpack-action-caching actionpack-xml-parser addressable bundler coderay commonmarker csv html-pipeline jquery-rails mini-magick mocha net-ldap pg rails rails-observers rbpdf redcarpet request-store rmagick roadie-rails rotp rouge rqrcode sanitize task-list zip',
    ),
  },
  'test/migrations/': {
    '/usr/lib/python3/dist-packages/django': 'python3-django',
    '/usr/lib/python3/dist-packages/psycopg2': 'python3-psycopg2',
    '/usr/share/doc/ruby-activerecord/copyright': 'ruby-activerecord',
    '/usr/lib/ruby/vendor_ruby/pg.rb': 'ruby-pg',
  },
}

/**
 * Installs the tools that these test files need, if possible.
 * @returns the tools that are still missing
 */
export function provideTools(files) {
  const packageOf = Object.assign(
    {},
    ...Object.entries(needs)
      .filter(([folder]) => files.some((path) => path.startsWith(folder)))
      .map(([, packages]) => packages),
  )
  const missing = () =>
    Object.keys(packageOf).filter((name) => !(name.startsWith('/') ? existsSync(name) : isInPath(name)))
  if (missing().length === 0) return []
  const packages = missing().map((name) => packageOf[name])
  if (process.getuid?.() === 0 && existsSync('/etc/debian_version') && isInPath('apt-get')) {
    process.stderr.write(`installing ${packages.join(' ')}\n`)
    const env = { ...process.env, DEBIAN_FRONTEND: 'noninteractive' }
    const options = { env, stdio: ['ignore', 'ignore', 'inherit'] }
    spawnSync('apt-get', ['update', '-q'], options)
    spawnSync('apt-get', ['install', '-qy', '--no-install-recommends', ...packages], options)
  }
  for (const name of missing()) {
    process.stderr.write(`"${name}" is missing (Debian package ${packageOf[name]}): tests that need it are skipped\n`)
  }
  return missing()
}

function isInPath(name) {
  return (process.env.PATH ?? '').split(delimiter).some((folder) => {
    try {
      accessSync(join(folder, name), constants.X_OK)
      return folder !== ''
    } catch {
      return false
    }
  })
}
