package controls

const calloutDir = "services/authcallout/internal/callout"

// closedLoginControls has the controls for logins that cannot be decided, and for the ends of sessions.
var closedLoginControls = []Control{
	{
		"close-undecided", "without a quorum a login gets the server's PING and then a refusal, and programs stop for good",
		[]Edit{{calloutDir + "/undecided.go", "if s.closer.servers == nil {", "if true {"}},
		[]Test{{Dir: "test/accounts", Name: "TestLoginsWithoutQuorumAreClosed", WantMessage: "a login to be closed before the first PING"}},
	},
	{
		"close-heeds-others", "an auth service closes a login that another one is about to admit",
		[]Edit{
			{calloutDir + "/undecided.go", "case login.isClaimedByOther:", "case false:"},
			{calloutDir + "/undecided.go", "case login.observeOnly && login.isOtherDeciding:", "case false:"},
			{calloutDir + "/undecided.go", "state = loginAdmitted\n", ""},
			{calloutDir + "/callout.go", " || s.dispatch.claimed.has(job.msg.Reply)", ""},
		},
		[]Test{{Dir: calloutDir, Name: "TestNoLoginIsClosedInDoubt"}},
	},
	{
		"close-queries-server", "an auth service that has missed a claim and an event closes an admitted connection",
		[]Edit{{calloutDir + "/servers.go", `if conn.Account != "" {`, `if conn.Account != "" && false {`}},
		[]Test{{
			Dir: "test/accounts", Name: "TestValidLoginsAreNotClosed/one_has_no_lease", WantMessage: "valid logins are closed",
			AlsoWithout: "close-heeds-others",
		}},
	},
	{
		"close-observer-claims", "an auth service without a lease claims logins, and keeps the others from admitting them",
		[]Edit{{calloutDir + "/dispatch.go", "!job.observeOnly &&", ""}},
		[]Test{{Dir: calloutDir, Name: "TestNoLoginIsClosedInDoubt"}},
	},
	{
		"close-confirmed", "the refusal that is meant for the server reaches a client with a valid credential",
		[]Edit{{calloutDir + "/undecided.go", "if !result.IsConfirmed() {", "if false {"}},
		[]Test{{Dir: calloutDir, Name: "TestUnconfirmedCloseSendsNoRefusal"}},
	},
	{
		"close-ends-wait", "a reload without a quorum blocks a server for minutes",
		[]Edit{{calloutDir + "/undecided.go", "s.closer.finished.add(authReq.key(), s.cfg.Now())", ""}},
		[]Test{{Dir: calloutDir, Name: "TestRepeatedRequestForClosedLoginIsAnsweredAtOnce"}},
	},
	{
		"close-without-users", "a cluster that waits for its restore refuses the running programs",
		[]Edit{{calloutDir + "/missing_users.go", "case records.isEmpty:", "case false:"}},
		[]Test{{Dir: calloutDir, Name: "TestTemporaryConditionsCloseTheLogin"}},
	},
	{
		"pacing-after-a-pause", "one pause of the auth service makes its node pace new connections",
		[]Edit{{"services/authcallout/internal/overload/sample.go", "previousPeers != nil && !previousPeers[peer]", "!previousPeers[peer]"}},
		[]Test{{Dir: "services/authcallout/internal/overload", Name: "TestPacingFollowsTheOverload", WantMessage: "single pauses"}},
	},
	{
		"restore-notice", "a restore that has written some users refuses the programs of the others",
		[]Edit{{"internal/control/rescue/restore.go", "if len(plan.writes[PartUsers]) > 0 {", "if false {"}},
		[]Test{{Dir: "test/accounts", Name: "TestProgramsOutlastARestore", WantMessage: "valid logins are refused"}},
	},
	{
		"session-last-close", "without a quorum a session ends with an error, on which nats.py stops for good",
		[]Edit{{calloutDir + "/enforce.go", "e.scheduleCloseBeforeExpiry(conn)", ""}},
		[]Test{{Dir: calloutDir, Name: "TestSessionWithoutLeaseIsClosedInItsLastSeconds"}},
	},
	{
		"account-no-hint", "a program in an account is told at each end of a session that its server shuts down",
		[]Edit{{calloutDir + "/renew.go", `getsHint := conn.Login.Account == ""`, "getsHint := true"}},
		[]Test{{Dir: calloutDir, Name: "TestAccountSessionEndsWithoutHint"}},
	},
}
