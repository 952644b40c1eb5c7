package api

import "strings"

// This file classifies every operation of the API for TestAccountBoundary.

// boundaryCase is one request, with the outcomes that it must have.
//
// The request is a method, a path and perhaps a body. These placeholders stand for things of the team that it is aimed
// at: $account, $shared (a user of both accounts), $token (the service's), $sharedToken, $invite and $jwt. $own is the
// caller's account, $me the caller, and $newKey an unused key.
type boundaryCase struct {
	operation string

	// outcomes has a letter each for an owner, a member with full access and a home user with full access: first for a
	// request that is aimed at their own team, and then for one that is aimed at the other. See statusesOf.
	outcomes string
	request  string
	shows    string // text that each successful response about the caller's own team contains
}

// statusesOf lists the statuses that each letter of boundaryCase.outcomes allows.
var statusesOf = map[byte][]int{
	'y': {200, 201},
	'f': {403},
	'n': {404},
	'c': {409},
	'r': {400, 403, 409}, // rejected by the rules for owners
}

const (
	fullGrant     = `{"rights":{"mode":"full"}}`
	accountInvite = `"role":"member","app_accounts":[{"app_account":"$account","mode":"full"}]`
	accountRule   = `{"issuer":"prod","app_account":"$account","claims":[{"name":"sub","value":"pod"}]}`
	ownRule       = `{"issuer":"prod","app_account":"$own","claims":[{"name":"sub","value":"pod"}]}`
)

// boundaryCases has the operations that are open to some of the callers. Each caller sends them in this order.
var boundaryCases = []boundaryCase{
	// The caller's own user.
	{"showMe", "yyy yyy", "GET /v1/me", `"viewed_app_accounts":["$own"]`},
	{"showBudget", "yyy yyy", "GET /v1/me/budget", ""},
	{"showRevisions", "yyy yyy", "GET /v1/revisions", ""},
	{"setEncryptionKey", "yyy yyy", "PUT /v1/me/encryption-key $encryptionKey", ""},
	{"setConsent", "yyf yyf", `PUT /v1/me/consent {"users":[],"rooms":[]}`, ""},
	{"explainAccess", "yyy yyy", "GET /v1/users/$me/access", ""},
	{"explainAccess", "fff fff", "GET /v1/users/$account-svc/access", ""},
	{"listCredentials", "yyy yyy", "GET /v1/users/$me/credentials", ""},
	{"listCredentials", "fff fff", "GET /v1/users/$account-svc/credentials", ""},
	{"rotateUser", "fff fff", `POST /v1/users/$account-svc/rotate {"sign_pub":"$newKey"}`, ""},
	{"createLoginToken", "yyy yyy", `POST /v1/users/$me/tokens {"app_account":"$own"}`, ""},

	// What every member may do, unless they have a home.
	{"showUser", "yyf yyf", "GET /v1/users/$account-svc", ""},
	{"showUser", "yyf yyf", "GET /v1/users/$shared", ""},
	{"listRooms", "yyf yyf", "GET /v1/rooms", ""},
	{"listRooms", "fff fff", "GET /v1/rooms?all=true", ""},
	{"listHooks", "yyf yyf", "GET /v1/hooks", ""},
	{"listForwards", "yyf yyf", "GET /v1/forwards", ""},
	{"listRequests", "yyf yyf", "GET /v1/requests", ""},
	{"createRoom", "fff fff", `POST /v1/rooms {"room":"lounge","owner":"$account-svc"}`, ""},
	{"createRoom", "ccf ccf", `POST /v1/rooms {"room":"walrus"}`, ""},
	{"askForAccess", "yyf yyf", `POST /v1/requests {"room":"lounge","role":"reader","seconds":3600,"why":"outage"}`, ""},
	{"openLine", "ccf ccf", "GET /v1/line?node=n1&binding=none", ""},

	// What viewers may read.
	{"listAppAccounts", "yyy yyy", "GET /v1/app-accounts", "$own-stream"},
	{"listAppAccounts", "yyy yyy", "GET /v1/app-accounts?app_account=$account", "$own-stream"},
	{"listAppAccounts", "fff fff", "GET /v1/app-accounts?user=$shared", ""},
	{"listAppStreams", "yyy yyy", "GET /v1/app-streams", "$own-stream"},
	{"listAppStreams", "yyy fff", "GET /v1/app-streams?app_account=$account", "$own-stream"},
	{"listAppConsumers", "yyy yyy", "GET /v1/app-consumers", "$own-consumer"},
	{"listAppConsumers", "yyy fff", "GET /v1/app-consumers?app_account=$account", "$own-consumer"},
	{"listAttention", "yyy yyy", "GET /v1/attention", ""},
	{"listGrants", "yyy yyy", "GET /v1/grants?all=true", ""},
	{"listGrants", "yyy yyy", "GET /v1/grants?all=true&app_account=$account", "$own-svc"},
	{"listGrants", "yyy fff", "GET /v1/grants?app_account=$account&user=$shared", "$own-subject"},
	{"listGrants", "fff fff", "GET /v1/grants?user=$shared", ""},
	{"listLoginTokens", "yyy yyy", "GET /v1/tokens", ""},
	{"listLoginTokens", "yyy yyy", "GET /v1/tokens?app_account=$account", "$own-laptop"},
	{"listLoginTokens", "yyy yyy", "GET /v1/tokens?id=$token", "$own-svc-token"},
	{"listLoginTokens", "fff fff", "GET /v1/tokens?user=$shared", ""},
	{"listWorkloadLogins", "yyy yyy", "GET /v1/workloads?app_account=$account", "$own-job"},
	{"listWorkloadLogins", "fff fff", "GET /v1/workloads?user=$account-svc", ""},
	{"listConnections", "yyy yyy", "GET /v1/connections", "$own-app"},
	{"listConnections", "yyy fff", "GET /v1/connections?app_account=$account", "$own-app"},
	{"listConnections", "yyy yyy", "GET /v1/connections?app_account=$own&user=$shared", "$own-laptop"},
	{"listConnections", "fff fff", "GET /v1/connections?app_account=$own&room=walrus", ""},
	{"listConnectionEvents", "yyy yyy", "GET /v1/connection-events?all=true", "$own-svc"},
	{"listConnectionEvents", "yyy fff", "GET /v1/connection-events?all=true&app_account=$account", "$own-svc"},
	{"diagnoseUser", "yyy yyy", "GET /v1/users/$me/diagnosis", ""},
	{"diagnoseUser", "yyy yyy", "GET /v1/users/$shared/diagnosis", "$own-laptop"},
	{"diagnoseUser", "yyy fff", "GET /v1/users/$account-svc/diagnosis?app_account=$account", "$own-job"},
	{"diagnoseUser", "yyy nnn", "GET /v1/users/$account-svc/diagnosis?app_account=$own", "$own-job"},

	// What owners may read.
	{"listIssuers", "yff yff", "GET /v1/issuers", `"workload_logins":0`},
	{"listInvites", "fff fff", "GET /v1/invites", ""},
	{"listInvites", "yff fff", "GET /v1/invites?app_account=$account", "$own-invited"},
	{"listAudit", "fff fff", "GET /v1/audit", ""},
	{"listAudit", "yff fff", "GET /v1/audit?app_account=$account", "$token"},
	{"listAudit", "fff fff", "GET /v1/audit?app_account=$own&user=$shared", ""},
	{"listAudit", "fff fff", "GET /v1/audit?app_account=$own&actor=$account-lead", ""},
	{"testWorkloadToken", "fff fff", `POST /v1/workloads/test {"token":"$jwt"}`, ""},
	{"testWorkloadToken", "yff fff", `POST /v1/workloads/test?app_account=$account {"token":"$jwt"}`, "$own-pod"},
	{"testWorkloadToken", "yff yff", `POST /v1/workloads/test?app_account=$own {"token":"$jwt"}`, "$own-pod"},
	{"previewGrant", "yff fff", "POST /v1/users/$shared/grants/$account/preview " + fullGrant, "$own-subject"},
	{"previewGrant", "yff nff", "POST /v1/users/$account-svc/grants/$own/preview " + fullGrant, ""},
	{"previewService", "yff fff", "POST /v1/app-accounts/$account/services/$account-new/preview {}", ""},

	// What not even an owner may change.
	{"grantAccount", "rff fff", `PUT /v1/users/$shared/grants/$account {"rights":{"mode":"full","owner":true}}`, ""},
	{"grantAccount", "rff fff", `PUT /v1/users/$account-dev/grants/$account {"delegate":true}`, ""},
	{"grantAccount", "rff fff", `PUT /v1/users/$account-dev/grants/$account {"default":true}`, ""},
	{"grantAccount", "rff fff", "PUT /v1/users/$account-lead/grants/$account " + fullGrant, ""},
	{"revokeAccount", "rff fff", "DELETE /v1/users/$account-lead/grants/$account", ""},
	{"createService", "rff fff", "PUT /v1/app-accounts/$account/services/plain {}", ""},
	{"createService", "rff fff", "PUT /v1/app-accounts/$account/services/$account-dev {}", ""},
	{"createService", "rff fff", `PUT /v1/app-accounts/$account/services/$account-boss {"rights":{"mode":"full","owner":true}}`, ""},
	{"createInvite", "fff fff", `POST /v1/invites {"role":"member","handle":"$own-x"}`, ""},
	{"createInvite", "rff fff", `POST /v1/invites {"handle":"plain",` + accountInvite + `}`, ""},
	{"createInvite", "rff fff", `POST /v1/invites {"handle":"$account-x","rooms":[{"room":"walrus","role":"reader"}],` + accountInvite + `}`, ""},
	{"createInvite", "rff fff", `POST /v1/invites {"reusable":{"max_uses":2,"handles":"$account-x*"},` + accountInvite + `}`, ""},
	{"createInvite", "rff fff", `POST /v1/invites {"handle":"$account-x","role":"admin","app_accounts":[{"app_account":"$account","mode":"full"}]}`, ""},
	{"createLoginToken", "rff fff", `POST /v1/users/$shared/tokens {"app_account":"$account"}`, ""},
	{"createLoginToken", "fff fff", `POST /v1/users/$account-svc/tokens {"rooms":true}`, ""},
	{"createLoginToken", "rff fff", `POST /v1/users/$account-svc/tokens {"app_account":"$account","leaf_node":true}`, ""},
	{"rotateLoginToken", "rnn nnn", "POST /v1/tokens/$sharedToken/rotate {}", ""},
	{"setWorkloadLogin", "rff fff", "PUT /v1/users/$shared/workloads/ci " + accountRule, ""},
	{"kickConnections", "fff fff", "DELETE /v1/users/$shared/connections", ""},

	// What owners may change.
	{"createService", "yff fff", "PUT /v1/app-accounts/$account/services/$account-new {}", ""},
	{"createInvite", "yff fff", `POST /v1/invites {"handle":"$account-new-person",` + accountInvite + `}`, `"home":"$own"`},
	{"withdrawInvite", "yff nff", "DELETE /v1/invites/$invite", ""},
	{"createLoginToken", "yff fff", `POST /v1/users/$account-svc/tokens {"app_account":"$account"}`, ""},
	{"createLoginToken", "yff fff", `POST /v1/users/$own-svc/tokens {"app_account":"$account"}`, ""},
	{"createLoginToken", "yff nff", `POST /v1/users/$account-svc/tokens {"app_account":"$own"}`, ""},
	{"setWorkloadLogin", "yff fff", "PUT /v1/users/$own-svc/workloads/ci " + accountRule, ""},
	{"setWorkloadLogin", "yff nff", "PUT /v1/users/$account-svc/workloads/ci " + ownRule, ""},
	{"revokeWorkloadLogin", "yff nff", "DELETE /v1/users/$account-svc/workloads/$account-job", ""},
	{"kickConnections", "yff fff", "DELETE /v1/users/$shared/connections?app_account=$account", `"closed":1,`},
	{"kickConnections", "yff nff", "DELETE /v1/users/$account-svc/connections?app_account=$own", ""},
	{"rotateLoginToken", "ynn nnn", "POST /v1/tokens/$token/rotate {}", ""},
	{"revokeLoginToken", "ynn nnn", "DELETE /v1/tokens/$token", ""},
	{"revokeLoginToken", "ynn nnn", "DELETE /v1/tokens/$sharedToken", ""},
	{"grantAccount", "yff fff", "PUT /v1/users/$shared/grants/$account " + fullGrant, ""},
	{"grantAccount", "yff nff", "PUT /v1/users/$account-svc/grants/$own " + fullGrant, ""},
	{"revokeAccount", "yff fff", "DELETE /v1/users/$shared/grants/$account", ""},
	{"revokeAccount", "yff nff", "DELETE /v1/users/$account-svc/grants/$own", ""},
	{"listAudit", "yff yff", "GET /v1/audit?app_account=$own&limit=500", ""},
}

// closedOperations are rejected for all callers, when they are aimed at a team's service or invite, or at the private room.
var closedOperations = strings.Fields(`
	addUser listUsers listFormerNames changeUser revokeUser suspendUser resumeUser keepSecrets listDepartedUsers listUserConnections
	renewInvite takeOverInvite revokeInviteUsers checkMachineSetup previewPlan setIssuer fetchIssuerKeys removeIssuer
	exportAudit verifyAudit getCluster batch showSSO setSSO testSSO getConsumerUsage
	showRoom changeRoom archiveRoom acceptRoom listRoomAudit showPresence listResponders refuseRequest
	listMembers setMember previewMember removeMember listMessages lastMessage hideMessage
	listBlobs getBlob putBlob deleteBlob memberKeys newEpoch roomKeys grantKeys showForward keepForward
	createHook renewHook revokeHook endOldHookSecrets listConsumers deleteConsumer
	listQueueSettings setQueue deleteQueue listQueues showQueue listJobs pauseQueue resumeQueue purgeQueue
	listDeadLetters retryDeadLetters discardDeadLetters`)

// anonymousOperations don't depend on a registered user's signature, so a caller gets the same status as a stranger.
var anonymousOperations = strings.Fields(`healthz livez readyz showOpenAPI offerSignIn openWebSocket scrapeAuthcallout scrapeMembership
	postToHook postToHookURL readRoom enroll`)
