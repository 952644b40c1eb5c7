package controls

const (
	connEventsDir = "services/membership/internal/accounts/connevents"
	violationsDir = "services/membership/internal/accounts/violations"
	viewerScope   = "services/membership/internal/api/diagnosis_scope.go"
	viewerTest    = "TestViewersDiagnoseTheirAccount/"
)

// viewerControls has the controls for what the viewers of an account learn about its clients.
var viewerControls = []Control{
	{
		"viewer-events-in-scope", "a member sees the rejected logins of every account",
		[]Edit{
			{connEventsDir + "/scope.go", "return scope.IsAll || slices.Contains(scope.Accounts, e.Account) ||", "return true ||"},
			{connEventsDir + "/scope.go", "case !isViewer:", "case false:"},
		},
		[]Test{{Dir: connEventsDir, Name: "TestViewerSeesOnlyTheirAccount"}},
	},
	{
		"viewer-no-unproved-outsider", "anybody can make an outsider appear in an account's rejected logins",
		[]Edit{{connEventsDir + "/scope.go", "if e.Unverified {", "if false {"}},
		[]Test{{Dir: connEventsDir, Name: "TestViewerSeesOnlyTheirAccount", WantMessage: "victim"}},
	},
	{
		"viewer-no-foreign-token", "a viewer learns the ID of another account's token",
		[]Edit{{connEventsDir + "/scope.go", "token.Account != e.Account {", "token.Leaf {"}},
		[]Test{{Dir: connEventsDir, Name: "TestViewerSeesOnlyTheirAccount", WantMessage: "of-billing"}},
	},
	{
		"viewer-only-sees-subjects", "an admin without a grant reads bucket keys in denied subjects",
		[]Edit{{connEventsDir + "/scope.go", "if !isViewer {", "if false {"}},
		[]Test{{Dir: connEventsDir, Name: "TestOnlyViewersSeeDeniedSubjects"}},
	},
	{
		"violation-is-confirmed", "a log line can blame a user of another account",
		[]Edit{{violationsDir + "/confirm.go", "isGenuine := e.Address == address &&", `isGenuine := address != "" ||`}},
		[]Test{{Dir: violationsDir, Name: "TestOnlyConfirmedLinesCount", WantMessage: "another.address"}},
	},
	{
		"violation-is-whole-line", "the rest of a line that the journal has split passes for a line of the server",
		[]Edit{{violationsDir + "/follow.go", "isWholeLine := !isContinuation &&", "isWholeLine := (isContinuation || true) &&"}},
		[]Test{{Dir: violationsDir, Name: "TestPiecesOfALongJournalLineAreDropped", WantMessage: "tail"}},
	},
	{
		"viewer-connections-in-scope", "a member lists the connections of every account",
		[]Edit{{viewerScope, "return conn.SignPub != c.key &&", "return false &&"}},
		[]Test{{Dir: "test/accounts", Name: viewerTest + "a_shared_service", WantMessage: `reveals "payroll"`}},
	},
	{
		"viewer-diagnosis-in-scope", "the diagnosis of a shared service reveals its other accounts",
		[]Edit{{viewerScope, "return isOutside(t.Account) })", "return false })"}},
		[]Test{{Dir: "test/accounts", Name: viewerTest + "a_shared_service", WantMessage: `diagnosis reveals "billing"`}},
	},
	{
		"viewer-pages-follow-scope", "a former viewer reads the rest of a cached list of connections",
		[]Edit{{"services/membership/internal/api/connections.go", "fmt.Sprint(c.isAdminOrAuditor(), c.accountsWith(viewer))", "fmt.Sprint()"}},
		[]Test{{Dir: "test/accounts", Name: viewerTest + "a_revoked_viewer", WantMessage: "gets the next page"}},
	},
	{
		"viewer-removals-in-scope", "a member learns of other accounts' deleted streams",
		[]Edit{{"services/membership/internal/api/program_attention.go", "if !isVisible(removal.Account) {", "if isVisible == nil {"}},
		[]Test{{Dir: "test/accounts", Name: viewerTest + "consumers_and_a_deleted_stream", WantMessage: `reveals "ORDERS"`}},
	},
}
