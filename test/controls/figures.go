package controls

const appwatchDir = "services/membership/internal/accounts/appwatch"

// figuresControls has the controls for the figures of the streams and consumers of application accounts.
var figuresControls = []Control{
	{
		"figures-need-full-rights", "a user who is limited to some subjects learns the names of all streams and consumers",
		[]Edit{{"internal/control/access/owners.go", "isGranted && grant.MayInspectStreams()", `isGranted && grant.Mode != ""`}},
		[]Test{{Dir: "services/membership/internal/api", Name: "TestMaySeeFigures"}},
	},
	{
		"figures-of-other-accounts", "any user gets the figures of every account",
		[]Edit{{appwatchDir + "/lists.go", `|| a == account) && v(a)`, `|| a == account)`}},
		[]Test{{Dir: appwatchDir, Name: "TestHiddenAccountShowsNothing"}},
	},
	{
		"figures-bounded-series", "a program with many consumers floods Prometheus",
		[]Edit{{appwatchDir + "/metrics.go", "consumers[:min(len(consumers), maxExportedConsumers)]", "consumers"}},
		[]Test{{Dir: appwatchDir, Name: "TestSeriesAreBounded"}},
	},
	{
		"figures-oversized-account", "a program makes its server build a huge response every ten seconds",
		[]Edit{{appwatchDir + "/reader.go", "*attempt.dueAt = a.now().Add(oversizeInterval)", "*attempt.dueAt = a.now()"}},
		[]Test{{Dir: appwatchDir, Name: "TestOversizedAccountIsLeftAlone"}},
	},
}
