package controls

const clockGuardDir = "services/membership/internal/clockguard"

// clocks has the controls for wrong clocks.
var clocks = []Control{
	{
		"future-change", "a change that a fast clock has dated is confirmed without waiting for any lease",
		[]Edit{{"bus/lease/proof.go", "rev, v.feed.lastRecordAt", "rev, v.data.lastTime"}},
		[]Test{{Dir: "bus/lease", Name: "TestWrongLeaderClockDoesNotMoveLeases"}},
	},
	{
		"hidden-lease", "a writer that starts after a clock has jumped does not wait for a silent auth service",
		[]Edit{{"bus/change/disconnect.go", "(lists); mayExist {", "(lists); mayExist && false {"}},
		[]Test{{Dir: "test/clocks", Name: "TestNewWriterWaitsAfterAJump", WantMessage: "while a silent service has its lease"}},
	},
	{
		"skew-quorum", "a few seconds of skew stop a server that the quorum needs",
		[]Edit{{clockGuardDir + "/verdict.go", " && (peer.isServing || v.isLarge())", ""}},
		[]Test{{Dir: clockGuardDir, Name: "TestVerdicts"}},
	},
}
