package controls

// cursors has the protections of readers against skipped, replayed and cached messages.
var cursors = []Control{
	{
		"key-recheck", "the rate limit on key requests makes a reader skip valid messages",
		[]Edit{{"bus/client/key_lookup.go", "err := d.roomKeys.refetchKeys(ctx, epoch, storedBy); err != nil", "false"}},
		[]Test{{Dir: "bus/client", Name: "TestSubscriptionFollowsRapidKeyChanges"}, {Dir: "bus/client", Name: "TestMessagesUnderAReplacedEpochWait"}},
	},
	{
		"key-recheck-backlog", "a member stalls all readers with invalid messages",
		[]Edit{{"bus/client/key_lookup.go", "if r.lastRefetchAt.After(since) && r.lastRefetchAfterEpoch <= afterEpoch {", "if false {"}},
		[]Test{{Dir: "bus/client", Name: "TestInvalidMessagesDoNotStallASubscription"}},
	},
	{
		"returning-session", "the servers repeat a message of a session that the reader had forgotten",
		[]Edit{{"bus/seal/tracker.go", "if !m.SentAt.After(window.evictedUntil) {", "if false {"}},
		[]Test{{Dir: "bus/seal", Name: "TestTrackerRefusesAReplayInAReturningSession"}},
	},
	{
		"cut-off-file", "a file whose source broke off is signed as complete",
		[]Edit{{"bus/seal/file.go", "isLast := err == io.EOF", "isLast := err == io.EOF || err == io.ErrUnexpectedEOF"}},
		[]Test{{Dir: "bus/seal", Name: "TestEncryptFailsIfTheSourceIsCutOff"}},
	},
	{
		"no-store", "a proxy gives the messages of a room to callers without a secret",
		[]Edit{{"services/membership/internal/api/api.go", `w.Header().Set("Cache-Control", "no-store")`, ""}},
		[]Test{{Dir: "services/membership/internal/api", Name: "TestNoRouteIsCacheable"}},
	},
	{
		"restored-cursor", "a read hook skips what a restored room has stored under reused numbers",
		[]Edit{{"services/membership/internal/api/webhook/read_cursor.go", "if q.after >= resume && !q.newest {", "if false {"}},
		[]Test{{Dir: "test/rooms", Name: "TestCursors/restore_is_reported_to_readers", WantMessage: "want status 409"}},
	},
	{
		"restore-skips", "a restored room gives a new job the number of a finished one",
		[]Edit{{"internal/room/history/skip.go", "out.LastSeq = unusedSequence(now, out.LastSeq) - 1", ""}},
		[]Test{{Dir: "internal/room/history", Name: "TestExtentToRestore", WantMessage: "restored before"}},
	},
	{
		"skipped-no-loss", "the deep check reports the numbers that a restore has skipped as lost messages",
		[]Edit{{"cli/unibusctl/internal/ops/compare/losses.go", "room.Hidden.Union(comparison.Skipped)", "room.Hidden"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/compare", Name: "TestSkippedSequencesAreNoLoss", WantMessage: "has lost"}},
	},
	{
		"skipped-list", "a member's request for the deleted messages of a restored room crashes a server",
		[]Edit{{"services/membership/internal/rooms/gateway/stream_info.go", "if request.DeletedDetails {", "if false {"}},
		[]Test{{Dir: "test/rooms", Name: "TestRestoredRoomSkipsUsedSequences/readers_cross_the_gap", WantMessage: "listing the deleted messages"}},
	},
	{
		"rewound-cursor", "a client skips what a restored room has stored under reused numbers",
		[]Edit{{"bus/client/history.go", "return min(next, newer[0].Seq), nil", "return next, nil"}},
		[]Test{{Dir: "bus/client", Name: "TestRewindCursor"}, {Dir: "bus/client", Name: "TestSubscriptionSurvivesRestore"}},
	},
	{
		"shared-buckets", "invites stop forwarders, and new users stop logins and revokes",
		[]Edit{{"internal/control/change/shared_buckets.go", "if isUpdate || usedFraction < limit {", "if isUpdate || usedFraction < 9*limit {"}},
		[]Test{{Dir: "internal/control/change", Name: "TestOneKindCannotFillASharedBucket"}},
	},
}
