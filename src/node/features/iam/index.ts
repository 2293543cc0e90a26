/**
 * Access keys, and the SQL side of IAM login (src/login/iam) and of the RDS API (src/control/rds). See ADR 82.
 *
 * @module
 */
import { iamRole } from '../../../login/iam/token-login.ts'
import { proxyRole } from '../../../login/proxy-token.ts'
import { refuse, removesIamRole, sqlFile, type Feature } from '../../feature-api.ts'

const accessKeysMax = 1_000

export const iam: Feature = {
  sql:
    sqlFile('features/iam/access-keys.sql', { accessKeysMax }) +
    sqlFile('features/iam/login.sql', { iamRole, proxyRole }) +
    sqlFile('features/iam/rds-api.sql', { proxyRole }),
  statements: {
    // Each node creates the role at its start if it is missing, so the nodes could differ after a restart.
    classify: (piece, tag) =>
      removesIamRole(piece)
        ? refuse(piece.source, tag, piece.offset, `dropping or renaming role "${iamRole}"`, {
            hint: `To let a role use its password again, run REVOKE ${iamRole} FROM that role.`,
          })
        : undefined,
  },
}
