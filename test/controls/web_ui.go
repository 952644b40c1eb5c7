package controls

// webUIControls has the controls for what the web UI sends, and reads in application accounts.
var webUIControls = []Control{
	{
		"page-stream-name", "the name of a stream changes the request that the web UI sends with its user's grant",
		[]Edit{{"cli/unibusctl/internal/streamclient/client.go", ` && !strings.ContainsAny(name, ".*>")`, ""}},
		[]Test{{Dir: "cli/unibusctl/internal/streamclient", Name: "TestStreamNamesCannotChangeRequest"}},
	},
	{
		"page-inbox", "the messages that somebody reads in the web UI also reach the programs that subscribe to _INBOX.>",
		[]Edit{{"cli/unibusctl/internal/streamclient/open.go", "mode == bus.AccountFull", "false"}},
		[]Test{{Dir: "cli/unibusctl/internal/streamclient", Name: "TestInboxFollowsGrant"}},
	},
	{
		"revision-marks", "any user can work out how many logins and audit entries the cluster has",
		[]Edit{{"services/membership/internal/api/revisions.go", "c.key = rand.Text()", `c.key = ""`}},
		[]Test{{Dir: "services/membership/internal/api", Name: "TestMarksConcealCounters", WantMessage: "by trying its values"}},
	},
	{
		"page-request-key", "the next listener on the port of the web UI can decrypt what was typed",
		[]Edit{{"cli/unibusctl/internal/ui/auth.go", "a.requestKey = a.randomBytes(secretSize)", "a.requestKey = make([]byte, secretSize)"}},
		[]Test{{Dir: "cli/unibusctl/internal/ui", Name: "TestEncryptedRequests", WantMessage: "the next run"}},
	},
}
