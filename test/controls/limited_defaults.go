package controls

// limitedDefaultsControls has the controls for the defaults that keep a limited grant away from other clients' traffic.
var limitedDefaultsControls = []Control{
	{
		"default-private-inbox", "a new preset grant reads everybody's replies",
		[]Edit{{"bus/app_account_defaults.go", "\tr.Inbox = PrivateInbox\n", ""}},
		[]Test{{Dir: "bus", Name: "TestDefaultsOfGrantRequests"}},
	},
	{
		"default-no-queue-groups", "a new subscribe-only user takes jobs from the workers",
		[]Edit{{"bus/app_account_defaults.go", "return SubscribeOnlyRights()", "return r"}},
		[]Test{{Dir: "bus", Name: "TestDefaultsOfGrantRequests"}},
	},
	{
		"shared-inbox-kept", "repeating a grant takes the inbox away from its application",
		[]Edit{{"bus/app_account_defaults.go", ` || earlier.reliesOnSharedInbox()`, ""}},
		[]Test{{Dir: "bus", Name: "TestDefaultsOfGrantRequests"}},
	},
}
