package controls

const clockGuardDir = "services/membership/internal/guard/clockguard"

// clocks has the controls for wrong clocks.
var clocks = []Control{
	{
		"future-change", "a change that a fast clock has dated is confirmed without waiting for any lease",
		[]Edit{{"internal/control/lease/proof.go", "rev, v.feed.lastRecordAt", "rev, v.data.lastTime"}},
		[]Test{{Dir: "internal/control/lease", Name: "TestWrongLeaderClockDoesNotMoveLeases"}},
	},
	{
		"hidden-lease", "a writer that starts after a clock has jumped does not wait for a silent auth service",
		[]Edit{{"internal/control/change/disconnect.go", "(lists); mayExist {", "(lists); mayExist && false {"}},
		[]Test{{Dir: "test/clocks", Name: "TestNewWriterWaitsAfterAJump", WantMessage: "while a silent service has its lease"}},
	},
	{
		"skew-quorum", "a few seconds of skew stop a server that the quorum needs",
		[]Edit{{clockGuardDir + "/verdict.go", " && (peer.isServing || v.isLarge())", ""}},
		[]Test{{Dir: clockGuardDir, Name: "TestVerdicts"}},
	},
}
