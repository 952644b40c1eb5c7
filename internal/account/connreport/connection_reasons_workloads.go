package connreport

// workloadExplanations maps the reason codes for rejected workload logins and their closed connections to their
// explanations. Such a login uses a token from a platform such as Kubernetes. Each explanation has a summary, advice
// and usually a suggested command.
func workloadExplanations() map[string]explanationRow {
	const testCommand = "unibusctl workload test FILE"
	const listCommand = "unibusctl workload list --user {user} --verbose"
	return map[string]explanationRow{
		"workload_malformed": {"the platform's token is cut off, too large or not signed", "Test the token.", testCommand},
		"workload_audience": {
			"no workload login has the token's audience", "Ask the platform for a token with only the login's audience.", "unibusctl workload list --verbose",
		},
		"workload_issuer": {"the token is from another issuer than its workload login names", "Test the token.", testCommand},
		"workload_unknown_key": {
			"unknown key: none of the issuer's known keys has signed the token",
			"A new or replaced key works in a minute. If the issuer's keys were added manually, an admin must update them.", "unibusctl issuer list",
		},
		"workload_signature": {"the issuer has not signed the token", "Test the token: its workload login may also have ended.", testCommand},
		"workload_claim":     {"a claim of the token differs from its workload login", "Test the token to see which claim.", testCommand},
		"workload_ended":     {"the workload login has ended, or has another rule", "If the login is gone, recreate it or stop the client.", listCommand},
		"workload_restored":  {"the workload login has ended with a restore", "Apply the access file, or create the login again.", listCommand},
		"workload_lifetime":  {"the token lasts longer than 24 hours", "Ask the platform for a shorter-lived token.", ""},
		"workload_expired": {
			"the platform's token has expired", "The client must reread it at each reconnect, or use a login token.", "unibusctl help workload-logins",
		},
		"workload_early": {"the token is from the future", "Correct the clock of the issuer or of the nodes.", ""},
		"workload_outdated": {
			"the token is older than its workload login, or than a suspension", "Wait until the platform renews it, or replace the pod.", "",
		},
	}
}
