package controls

const catchUpDir = "services/membership/internal/guard/catchup"

// startControls has the controls for the catch-up run, and for stopping a server that is starting.
var startControls = []Control{
	{
		"stop-during-replay", "a server is stopped cleanly while it replays its metadata, and forgets consumers",
		[]Edit{{"internal/natsd/sys/clean_stop.go", "return health.HasReplayed()", "return true"}},
		[]Test{
			{Dir: "cli/unibusctl/internal/ops/local", Name: "TestReplayingServerIsKilled"},
			{Dir: catchUpDir, Name: "TestResultAndStopOfARun"},
		},
	},
	{
		"term-after-won-election", "a replica gets a lower Raft term than its log has",
		[]Edit{{storeCheck + "/terms.go", "err != nil || end.Term > term {", "err != nil || (false && end.Term > term) {"}},
		[]Test{{Dir: storeCheck, Name: "TestTermsAreRestored"}},
	},
}
