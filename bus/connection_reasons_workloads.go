package bus

// workloadReasons has the reasons for which a platform's token is not admitted, or its connection is closed.
func workloadReasons() map[string]Explanation {
	const test = "unibusctl workload test FILE"
	const list = "unibusctl workload list --user {user} --verbose"
	return map[string]Explanation{
		"workload_malformed": {"the platform's token is cut off, too large or not signed", "Test the token.", test},
		"workload_audience": {
			"no workload login has the token's audience", "Ask the platform for a token with that one audience.", "unibusctl workload list --verbose",
		},
		"workload_issuer": {"the token is from another issuer than its workload login names", "Test the token.", test},
		"workload_unknown_key": {
			"unknown key: the issuer has no key with the token's ID",
			"The client can try again. Fetched keys follow within a minute, and pasted ones need an admin.", "unibusctl issuer list",
		},
		"workload_signature": {"the issuer has not signed the token", "It is altered, or from another cluster. Test it.", test},
		"workload_claim":     {"a claim of the token differs from its workload login", "Test the token, which names the claim.", test},
		"workload_ended":     {"the workload login has ended, or has another rule", "If it has ended, stop the program or create it again.", list},
		"workload_restored":  {"the workload login has ended with a restore", "Apply the access file, or create the login again.", list},
		"workload_lifetime":  {"the token lasts longer than 24 hours", "Ask the platform for a shorter one.", ""},
		"workload_expired": {
			"the platform's token has expired", "The program must read it again at each reconnect, or use a login token.", "unibusctl help workload-logins",
		},
		"workload_early": {"the token is from the future", "Correct the clock of the issuer or of the nodes.", ""},
		"workload_outdated": {
			"the token is older than its workload login, or than a suspension", "Wait until the platform renews it, or replace the pod.", "",
		},
	}
}
