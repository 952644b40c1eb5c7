package controls

const storeDiskDir = "services/membership/internal/guard/storedisk"

// storeDiskControls has the controls for a store whose disk is missing or exchanged.
var storeDiskControls = []Control{
	{
		"disk-missing", "a node starts without its disk",
		[]Edit{{storeDiskDir + "/records.go", `if recorded.Mount != "" &&`, "if false &&"}},
		[]Test{{Dir: storeDiskDir, Name: "TestAdmitNeedsTheFormerMount"}},
	},
	{
		"disk-exchange-kill", "a server stops in an orderly way on an exchanged store",
		[]Edit{{storeDiskDir + "/guard_linux.go", "g.signal(unix.SIGSTOP)", "g.signal(unix.SIGTERM)"}},
		[]Test{{Dir: storeDiskDir, Name: "TestGuardKillsTheServerOfAMovedStore"}},
	},
	{
		"disk-exchange-repair", "the check moves files of an exchanged store",
		[]Edit{{storeCheck + "/check.go", "if s.diskProblem() != nil {", "if false {"}},
		[]Test{{Dir: storeCheck, Name: "TestNothingIsRepairedAfterAnExchange"}},
	},
}
