/**
 * The mistake that the demo offers to make: an UPDATE of every account instead of one. The transfers keep changing
 * another column of the same rows, so an undo repairs it exactly, and a backtrack does not.
 *
 * @module
 */

/** It locks the rows in the same order as the transfers, to avoid deadlocks. A repeated run changes nothing. */
export const mistakeSql = `
  WITH changed AS (
    UPDATE public.accounts SET email = 'ada@example.com'
     WHERE id IN (SELECT id FROM public.accounts WHERE email <> 'ada@example.com' ORDER BY id FOR UPDATE) RETURNING id)
  SELECT json_build_object('updated', count(*)) FROM changed`
