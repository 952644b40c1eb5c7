package controls

// extendedRightsControls has the controls for presets, responses, queue groups and {handle} in grants.
var extendedRightsControls = []Control{
	{
		"preset-closes", "a grant with only presets has no allow list, and so allows everything",
		[]Edit{{"bus/app_account_rights.go", "publish = publish.withImpliedAllows(impliedPublish)", "_ = impliedPublish"}},
		[]Test{{Dir: "internal/control/natsperm", Name: "TestDecideExtendedRights"}},
	},
	{
		"preset-subjects", "the preset publish:> deletes streams",
		[]Edit{{"bus/app_account_presets.go", ` && !strings.ContainsAny(pattern[:1], "$_*>")`, ""}},
		[]Test{{Dir: "bus", Name: "TestValidateExtendedRights"}},
	},
	{
		"responses-widen", "responses, which escape every deny, do not count as widening",
		[]Edit{{"internal/control/natsperm/rights.go", "intersectResponses(possibleResponses(r), other.Responses) != other.Responses", "false"}},
		[]Test{{Dir: "internal/control/natsperm", Name: "TestIncludesExtendedRights"}},
	},
	{
		"responses-not-suspended", "a suspended responder keeps the right to respond",
		[]Edit{{
			"services/authcallout/internal/callout/account.go", `Subscribe: bus.SubjectPatterns{Deny: []string{"notice.>"}},`,
			`Subscribe: bus.SubjectPatterns{Deny: []string{"notice.>"}}, Responses: bus.NewResponses(0, 0),`,
		}},
		[]Test{{Dir: "services/authcallout/internal/callout", Name: "TestResponsesInCredentials"}},
	},
	{
		"private-inbox", "a grant shows a private inbox, and reads all others",
		[]Edit{{"bus/app_account_rights.go", "readsInboxes && !wildcard.Covers(r.Inboxes(), readableInboxes)", `readsInboxes && readableInboxes == ""`}},
		[]Test{{Dir: "bus", Name: "TestValidateExtendedRights"}},
	},
	{
		"queue-in-digest", "a connection keeps the subjects a and q after its grant has become a in the queue group q",
		[]Edit{{"internal/control/access/rights_digest.go", `strings.Contains(word, " ")`, "false"}},
		[]Test{{Dir: "internal/control/access", Name: "TestRightsDigestIsFrozen"}},
	},
	{
		"lookup-within-limits", "a preset lets a limited member list the streams, although the group or the limits do not",
		[]Edit{{"internal/control/natsperm/stream_lookup.go", "!mayLookUpStreams(a) || !mayLookUpStreams(b)", "false"}},
		[]Test{{Dir: "internal/control/natsperm", Name: "TestStreamLookupWithinLimits"}},
	},
	{
		"lookup-not-in-digest", "the services of two releases close each other's sessions of a limited member",
		[]Edit{{"internal/control/access/logins.go", "digestedRights(a.User, &grant, now)", "scoped.accountRights"}},
		[]Test{{Dir: "internal/control/access", Name: "TestRightsDigestIsFrozen"}},
	},
	{
		"intersection-leaks", "a limited member of a group receives subjects that the group does not",
		[]Edit{{"internal/control/natsperm/intersect.go", "if mayLeak(result) {", "if false {"}},
		[]Test{{Dir: "internal/control/natsperm", Name: "TestIntersectLeaksNothingNew"}},
	},
	{
		"extended-rights-masked", "an older unibusctl exports a grant without its presets",
		[]Edit{{"services/membership/internal/api/extended_rights.go", "rights.Mode = bus.AccountExtended", ""}},
		[]Test{{Dir: "services/membership/internal/api", Name: "TestMaskExtendedRights"}},
	},
	{
		"extended-rights-kept", "an older unibusctl replaces presets that it cannot show",
		[]Edit{{"services/membership/internal/api/extended_rights.go", "c.canRead(current)", "true"}},
		[]Test{{Dir: "services/membership/internal/api", Name: "TestOlderClientKeepsExtendedRights"}},
	},
}
