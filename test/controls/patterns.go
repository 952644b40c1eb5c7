package controls

const credentialRules = "internal/control/natsperm/credential.go"

// patternControls has the controls for the patterns of grants.
var patternControls = []Control{
	{
		"pattern-length", "orders.* delivers orders.eu.card",
		[]Edit{{credentialRules, "subscribe.Deny = slices.Concat(subscribe.Deny, leakDenies(subscribe.IgnoringQueueGroups()))", ""}},
		[]Test{{Dir: "internal/control/natsperm", Name: "TestCredentialPermissions"}},
	},
	{
		"pattern-length-minted", "the same, although acl can-i says that it does not",
		[]Edit{{
			"services/authcallout/internal/callout/account.go", "natsperm.ForCredential(granted.AccountRights)",
			"bus.SubjectPermissions{Publish: granted.Publish, Subscribe: granted.Subscribe, Responses: natsperm.ForCredential(granted.AccountRights).Responses}",
		}},
		[]Test{{Dir: "services/authcallout/internal/callout", Name: "TestAdmitToApp"}},
	},
	{
		"pattern-deny-is-harmless", "a program loses the messages of one allowed pattern because another ends in *",
		[]Edit{{credentialRules, "return hasOverlap && !wildcard.AnyCovers(longerDenies, overlap)", "return hasOverlap && !wildcard.AnyCovers(longerDenies, overlap) && false"}},
		[]Test{{Dir: "internal/control/natsperm", Name: "TestCredentialDeliversWhatIsNamed"}},
	},
	{
		"pattern-deny-size", "a grant with many patterns makes a credential that fits into no message",
		[]Edit{{credentialRules, "totalBytes+len(candidate) <= maxAddedDenyBytes", "totalBytes >= 0"}},
		[]Test{{Dir: "internal/control/natsperm", Name: "TestCredentialStaysSmall"}},
	},
	{
		"pattern-leak-widens", "a change that lets a pattern deliver more does not count as widening",
		[]Edit{{"internal/control/natsperm/rights.go", "!deniesLeakOf(ForCredential(r), ForCredential(other))", "true"}},
		[]Test{{Dir: "internal/control/natsperm", Name: "TestIncludesFollowsDelivery"}},
	},
	{
		"own-traffic", "a limited grant reads the account's streams while they are backed up or restored",
		[]Edit{{credentialRules, "subscribe.Deny = slices.Concat(subscribe.Deny, internalTrafficDenies(subscribe.IgnoringQueueGroups()))", ""}},
		[]Test{{Dir: "internal/control/natsperm", Name: "TestCredentialPermissions"}},
	},
	{
		"own-traffic-of-checks", "a subscription to _INBOX.> gets the subjects and headers of all streams while replicas are compared",
		[]Edit{{ctlDir + "/internal/ops/compare/app_replicas.go", "nats.CustomInboxPrefix(protocol.CheckInboxPrefix)", `nats.CustomInboxPrefix(protocol.CheckInboxPrefix[:0] + "_INBOX.unibus-backup")`}},
		[]Test{{Dir: "test/accounts", Name: "TestPatterns/own_traffic", WantMessage: "reads the traffic of unibus"}},
	},
	{
		"file-test-sees-leaks", "the test that a user cannot subscribe passes, although a wider subscription gets the messages",
		[]Edit{{ctlDir + "/internal/access/accessplan/file_tests.go", " || isExposed {", " || (isExposed && false) {"}},
		[]Test{{Dir: ctlDir + "/internal/access/accessplan", Name: "TestFileTestsOfAccounts"}},
	},
}
