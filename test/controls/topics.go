package controls

// topicTest names a subtest of TestTopicPermissions.
func topicTest(part, message string) []Test {
	return []Test{{Dir: "test/gateway", Name: "TestTopicPermissions/" + part, WantMessage: message}}
}

// topics has the protections of memberships that are limited to some topics.
var topics = []Control{
	{
		"topics-recorder", "a limited member publishes on every topic over a publish stream",
		[]Edit{{"internal/control/access/topics.go", " && g.Topics.MayPublish(topic)", ""}},
		topicTest("SDK", "a publish stream with the topic"),
	},
	{
		"topics-condition", "a limited member finds the names of other topics with conditional messages",
		[]Edit{{"services/membership/internal/rooms/recorder/store.go", " && mayUseCondition(state, id, m)", ""}},
		topicTest("stock_subjects", "a condition on another topic"),
	},
	{
		"topics-get", "a limited member reads every message by its sequence number",
		[]Edit{{"services/membership/internal/rooms/gateway/topics.go", ` && access.MayReadSubject(grant.Topics, room, subject)`, ""}},
		topicTest("stock_JetStream", "a direct get of another topic"),
	},
	{
		"topics-fence", "a consumer goes on delivering the topics that its owner has lost",
		[]Edit{{"services/membership/internal/rooms/gateway/topics.go", "m.Topics == nil || m.TopicsChangedAt == nil", "m.V > 0"}},
		topicTest("narrowing", "the consumers after the narrowing"),
	},
	{
		"topics-response", "a host responds to the requests for other hosts",
		[]Edit{{askFile, "!topics.MaySubscribe(request.topic)", "topics == nil && false"}},
		topicTest("requests", "a host responds to a request that it may not read"),
	},
	{
		"topics-outlast", "a limited member gets the whole room by leaving it",
		[]Edit{{"internal/control/transition/status.go", "former = c.fitTopics(former, role)", "former.Topics = nil"}},
		accessCase("limits:_leave_and_return"),
	},
	{
		"topics-keep-grant-to", "limiting a member lets them keep a room after leaving the one that let them in",
		[]Edit{{"internal/control/change/member_rules.go", "case grant.repeatsExpiry(old):", "case false:"}},
		accessCase("limits:_grant_to_still_ends"),
	},
	{
		"topics-keep-group", "limiting a member of a single sign-on group makes them permanent",
		[]Edit{{"internal/control/change/member_rules.go", "case grant.onlyLimitsGroupMemberTopics(old):", "case false:"}},
		accessCase("limits:_group_still_ends"),
	},
	{
		"apply-host-key", "apply gives the rooms of a host to whoever reclaims its handle",
		[]Edit{{"cli/unibusctl/internal/access/accessplan/plan_users.go", `needsKey := existing.Invite != "" ||`, "needsKey := false ||"}},
		[]Test{{Dir: "cli/unibusctl/internal/access/accessplan", Name: "TestPlanOfReturningMembers"}},
	},
	{
		"topics-older-client", "an older unibusctl exports a limited membership as a whole one",
		[]Edit{{"services/membership/internal/api/topics.go", "return bus.LimitedRole", "return role"}},
		topicTest("HTTP", "for an older client"),
	},
}
