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
		"skew-quorum", "a few seconds of skew stop a server that the quorum needs",
		[]Edit{{clockGuardDir + "/verdict.go", " && (r.isServing || v.isLarge())", ""}},
		[]Test{{Dir: clockGuardDir, Name: "TestVerdicts"}},
	},
}
