package controls

const proxyDirectory = ctlDir + "/internal/proxy"

// proxyControls has the controls for unibusctl proxy.
var proxyControls = []Control{
	{
		"proxy-second-login", "a program logs in again through its proxy, and leaves the account",
		[]Edit{{proxyDirectory + "/protocol.go", "return []byte(noOpLine), 0, nil", "return line, 0, nil"}},
		[]Test{{Dir: proxyDirectory, Name: "TestProgramCannotLogInAgain", WantMessage: "the node gets"}},
	},
	{
		"proxy-web-page", "the request of a web page passes for a NATS operation",
		[]Edit{{proxyDirectory + "/protocol.go", "if isHTTPRequest(line) {", "if false {"}},
		[]Test{{Dir: proxyDirectory, Name: "TestFirstLineMustBeNATS", WantMessage: "SUB /a"}},
	},
	{
		"proxy-loopback", "a proxy lends its user to the network without being told to",
		[]Edit{{proxyDirectory + "/listener.go", "case l.remoteAddress().IsValid() &&", "case false &&"}},
		[]Test{{Dir: proxyDirectory, Name: "TestOtherMachinesNeedAFlagOrCertificates", WantMessage: "listen on 0.0.0.0"}},
	},
	{
		"proxy-client-name", "any certificate of the CA opens a proxy",
		[]Edit{{proxyDirectory + "/listener.go", "if slices.Contains(allowedNames, name) {", "if len(name) > 0 {"}},
		[]Test{{Dir: proxyDirectory, Name: "TestClientNamesMatchExactly", WantMessage: "b.example.org"}},
	},
	{
		"proxy-account", "a proxy leads to the rooms",
		[]Edit{{proxyDirectory + "/login.go", "return checkAccount(n.facts.Account, cred.account)", "return nil"}},
		[]Test{{Dir: proxyDirectory, Name: "TestProxyTrustsOnlyWhatANodeProves/rooms", WantMessage: "the node has received"}},
	},
	{
		"proxy-kept-certificate", "a kick does not make a program show its client certificate again",
		[]Edit{{proxyDirectory + "/session.go", " && !s.proxy.listener.checksClients()", ""}},
		[]Test{{Dir: proxyDirectory, Name: "TestOnlyARestingPublisherKeepsItsSocket/client_certificate", WantMessage: `want ["EOF"]`}},
	},
	{
		"proxy-hidden-loss", "a proxy hides a break in which messages may be lost",
		[]Edit{{proxyDirectory + "/link.go", " && l.confirmed == l.operations", ""}},
		[]Test{{Dir: proxyDirectory, Name: "TestOnlyARestingPublisherKeepsItsSocket/unconfirmed", WantMessage: `want ["EOF"]`}},
	},
	{
		"proxy-interest-replicas", "an update through the proxy changes the replica count of an interest stream",
		[]Edit{{proxyDirectory + "/replicas.go", "if isInterestUpdate(req) {", "if false {"}},
		[]Test{{Dir: accountsDir, Name: "TestInterestStreamKeepsItsReplicas", WantMessage: "after asking for 0 replicas"}},
	},
	{
		"proxy-unread-update", "a large update, or one without a reply subject, bypasses the rule for interest streams",
		[]Edit{{proxyDirectory + "/from_program.go", "(!req.isForConsumer && s.replicaRaiser != nil) ||", ""}},
		[]Test{{Dir: proxyDirectory, Name: "TestInterestUpdateKeepsReplicas/unusual_requests", WantMessage: "unibus proxy probe"}},
	},
	{
		"proxy-nonce", "a proxy signs a request to the API",
		[]Edit{{proxyDirectory + "/credential.go", "if !bus.IsServerNonce([]byte(nonce)) {", "if false {"}},
		[]Test{{Dir: proxyDirectory, Name: "TestProxyTrustsOnlyWhatANodeProves/request_as_nonce", WantMessage: "the node has received"}},
	},
	{
		"proxy-node-certificate", "a proxy sends its login to anybody",
		[]Edit{{proxyDirectory + "/node_conn.go", "RootCAs: cred.roots,", "InsecureSkipVerify: true,"}},
		[]Test{{Dir: proxyDirectory, Name: "TestProxyTrustsOnlyWhatANodeProves/foreign_certificate", WantMessage: "the node has received"}},
	},
}
