/**
 * Drops the functions that only the stored schema of an earlier release has. It runs after everything that depended on
 * them has been replaced. A function whose arguments or result have changed is dropped where it is defined.
 */

DROP FUNCTION IF EXISTS
  allwrite.settle_changed(), allwrite.temporary_code(), allwrite.reject_page_write(), allwrite.stores_clock_constant(),
  allwrite.tables_with_writing_checks(), allwrite.may_write(oid), allwrite.warn_of_local_rebuild(oid[]),
  allwrite.note_missing(), allwrite.has_own_default(oid), allwrite.moments(), allwrite.moments(oid[], boolean),
  allwrite.journal_moments(text[]), allwrite.quotes_moment(text), allwrite.nondeterministic(text),
  allwrite.nondeterministic_tree(text), allwrite.volatile_cast(regclass, text), allwrite.next_oid(),
  allwrite.lead_oids(), allwrite.made_behind(oid), allwrite.oids_from(oid), allwrite.adopt_role_oid(regrole, oid),
  allwrite.hides_setting(), allwrite.reject_if_written(), allwrite.signal_elsewhere(integer, text),
  allwrite.past_columns(regclass), allwrite.row_version, allwrite.row_place, allwrite.range_bound,
  allwrite.place_by_value, allwrite.place_text_here(regclass, text), allwrite.place_text_here(regclass, text[]),
  allwrite.place_here(regclass, tid), allwrite.place_here(regclass, tid[]), allwrite.is_locator, allwrite.is_keyless,
  allwrite.numbered_elsewhere(text[]), allwrite.sequences_to_prepare(text[]),
  allwrite.sequences_to_prepare(text[], boolean), allwrite.liked_names(text),
  allwrite.plan_setval(regclass, bigint, boolean), allwrite.mark_previous_value(regclass),
  allwrite.stand_at(oid, bigint, boolean), allwrite.untold(text), allwrite.take_term(integer, boolean, bigint),
  allwrite.decided_term(), allwrite.requeue_capture(tid, boolean, text[]),
  allwrite.is_referenced(oid), allwrite.uses_version_4_formats();
