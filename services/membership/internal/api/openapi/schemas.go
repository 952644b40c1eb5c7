package openapi

// This file describes the named schemas of the OpenAPI document. Fields are described by their doc tags, and routes
// by their route.Spec.

// schemaDescriptions describes each schema, by its name in the OpenAPI document.
var schemaDescriptions = map[string]string{
	"AccessAnswer": "A response that contains a user's NATS permissions.",
	"AccessInfo": "The NATS subjects that a user can use, and the room memberships and access to application accounts " +
		"that these permissions come from.",
	"AccessPeriod": "A period of time during which a user's access to a room or application account stays the same.",
	"AccessPreview": "How a request would change one user's access to a room or application account. Future access is " +
		"predicted on the assumption that the user isn't suspended or revoked, and stays in their single sign-on groups.",
	"AccessRequestInfo": "A user's request for temporary access to a room.",
	"Account": "A user's identity at the single sign-on provider. A person is identified by issuer, client and " +
		"subject, not by name or email address.",
	"AccountAccess": "An application account, and the permissions in it that a single sign-on group or an invite gives.",
	"AccountRights": "A user's permissions in an application account. They guard against mistakes, but don't isolate " +
		"the account's users from each other. Anyone who can use the JetStream API can get around them, for example by " +
		"creating a stream that captures a denied subject.",
	"AppAccountInfo": "An application account (a NATS account for your applications), with its limits, usage, streams and " +
		"shares.",
	"AppAccountLeftovers": "The user permissions, tokens and other records that still refer to a removed application " +
		"account. If you create a new account with the same name, they will give access to it.",
	"AppAccountLimits": "The resource limits of an application account, or its current usage of them. The values apply to the " +
		"whole cluster.",
	"AppAccountList":  "A list of application accounts, sorted by name.",
	"AppConsumerInfo": "The health and statistics of a JetStream consumer in an application account.",
	"AppConsumerList": "A page of JetStream consumers in application accounts, with the most serious problems first.",
	"AppOrigin":       "A stream that another stream mirrors or uses as a source, and how well the copying is going.",
	"AppOverload": "How full nats-server's internal queue of messages waiting to be written to a stream has been. " +
		"While that queue is full, nats-server drops new messages.",
	"AppRepeats":      "A period in which a consumer redelivered the same messages many times.",
	"AppReservation":  "The disk space or memory that an account's streams need, in bytes, counting every replica.",
	"AppReservations": "The disk space and memory that an application account's streams need.",
	"AppShareInfo":    "A share, which exports subjects, a service or a consumer from one application account to another.",
	"AppStream":       "A summary of a JetStream stream, key-value bucket or object store in an application account.",
	"AppStreamInfo": "The health and statistics of a JetStream stream, key-value bucket or object store. Sizes are in " +
		"bytes, and a limit of 0 means unlimited.",
	"AppStreamList":       "A page of JetStream streams in application accounts, with the most serious problems first.",
	"AppStreamSample":     "A stream's statistics at one point in time.",
	"AppVanishedConsumer": "A durable consumer that was removed while it still had messages to process.",
	"AskedAnswer":         "A list of requests for access to rooms.",
	"Attention": "The current problems in application accounts, along with upcoming expiries and the status of remote " +
		"sites. For the health of the nodes, see Cluster.",
	"AttentionItem": "A problem that someone should look into. Its description can contain names chosen by applications, " +
		"so treat it as untrusted text.",
	"AuditAnswer": "A page of audit log entries.",
	"AuditBlock": "A batch of audit log entries, exactly as it is stored in JetStream. docs/design/audit.md describes " +
		"the format.",
	"AuditBlocks": "A page of audit log blocks (batches of entries) exactly as they are stored, oldest first.",
	"AuditChain": "A summary of the audit log blocks (batches of entries) that one process has written. Each block " +
		"contains the hash of the previous one, so that tampering can be detected.",
	"AuditFinding":      "An integrity problem that was found in the audit log, and where it is.",
	"AuditKept":         "How much history one of the JetStream streams that store the audit log contains.",
	"AuditRecord":       "An audit log entry, and its position in the log.",
	"AuditReport":       "The result of checking the whole audit log for tampering.",
	"AuditReportAnswer": "A response that contains the result of checking the audit log.",
	"BackupInfo":        "The details of a full backup.",
	"BackupProblem":     "A problem with the cluster's backups. It doesn't affect the health status of any node.",
	"BackupStatus":      "The cluster's backup configuration, its newest backups, and any problems with them.",
	"BatchAnswer":       "The response to one of the requests in a batch.",
	"BatchAnswers":      "The responses to a batch, in the same order as its requests.",
	"BlobChange":        "The result of uploading or deleting a file.",
	"BlobInfo": "A file that is stored in a room. In an encrypted room, the size and checksum are those of the " +
		"encrypted data.",
	"BlobList":     "The files in a room, sorted by name, and the room's limits for files.",
	"Budget":       "A user's quota, with the usage and limit of each resource.",
	"BudgetAnswer": "A response that contains the caller's quota.",
	"Change": "The result of changing a user, room, membership or credential. It reports whether the change is in " +
		"effect on every node, and how many connections were closed.",
	"CheckMachineResponse": "The result of a successful dry run of setting up a machine user (a service account for a " +
		"host or application).",
	"Claim":   "One claim of a JSON Web Token, as a name and value.",
	"Cluster": "The status of all nodes, as known to the node that responded.",
	"ClusterNode": "The status of one node. Its measurements can be ten seconds old or, if it has stopped reporting, are " +
		"the last ones received.",
	"ConfiguredQueue": "A work queue's settings and job counts, as shown to admins and auditors.",
	"ConnectionEvent": "A rejected login or a disconnect. Repeats with the same user, reason, NATS account and login " +
		"token are combined into one event.",
	"ConnectionEventList": "A list of rejected logins, disconnects and permission violations, newest first.",
	"ConnectionInfo": "An open NATS connection. The client chooses the values of name, lang and version, so don't trust " +
		"them.",
	"ConnectionList": "A page of open NATS connections, sorted by server and connection ID.",
	"Consent": "A user's setting for accepting room invitations automatically. An invitation is accepted without " +
		"asking if it comes from one of the listed users, or is for one of the listed rooms.",
	"PlanPreview":     "What a list of changes would do.",
	"ChangePreview":   "What one change of a list would do.",
	"UserEffect":      "What one change would do to one user.",
	"UserOutcome":     "What a whole list of changes would do to one user.",
	"MeAnswer":        "A response that contains the caller's own user, and the newest revision of the access records.",
	"MembershipDiff":  "The change of a user's membership in one room.",
	"MembershipTerms": "The access that a membership gives.",
	"Consequences":    "The side effects of a change on one user's permissions and credentials.",
	"ConsumerInfo":    "A JetStream consumer that reads a room's stored messages.",
	"ConsumerUsage": "How many consumers the rooms have, compared with the responding node's limits. Each work queue " +
		"counts as a consumer.",
	"ConsumersResponse": "A list of a room's consumers.",
	"CopyProgress": "A node's progress in copying stream replicas from the other nodes, for example after its disk was " +
		"replaced.",
	"Credentials": "A list of keys, tokens, webhooks and invites, without their secrets.",
	"CredentialsAnswer": "A response that contains a user's access, and the keys and tokens whose secrets they may " +
		"know because they created or were shown them.",
	"DeadLetter":     "The record of a job (a message in a work queue) that has failed, and won't be retried automatically.",
	"DeadLetterList": "A page of permanently failed jobs that nobody has retried or discarded, oldest first.",
	"DeadLetterResult": "The result of retrying or discarding failed jobs. A requested job that doesn't appear in the " +
		"result either hadn't failed, or was already retried or discarded.",
	"DeleteConsumerResponse": "The result of deleting a consumer.",
	"EncryptionKey":          "The public key that other users use to send this user the keys to encrypted rooms.",
	"EndedGrantTo": "A rule that automatically approved requests to join a room. Such a rule depends on the authority " +
		"of the user who set it, so it ended when that user lost the right to manage the room.",
	"FormerName":        "A renamed user's previous username, which stays reserved for them.",
	"FormerNamesAnswer": "A list of the previous usernames of renamed users.",
	"ForwardAnswer": "A response that contains the saved state of a forwarder (a process that delivers a room's " +
		"messages to another system), and the node's current time.",
	"ForwardInfo":    "The position and health of a forwarder, which delivers a room's messages to another system.",
	"ForwardsAnswer": "A list of forwarders, which are processes that deliver a room's messages to another system.",
	"Gap":            "A range of message sequence numbers, including both ends.",
	"GrantDiff":      "How one user's access to one application account changes.",
	"GrantInfo":      "A grant, which gives a user access to an application account.",
	"GrantsAnswer":   "A page of grants, each of which gives a user access to an application account.",
	"GroupLimit": "An admin's cap on one user's access to an application account, which overrides what their single " +
		"sign-on groups would give them. It stays in place if they leave those groups, and applies again if they rejoin.",
	"HookCreated":    "A new or renewed webhook, with its secret. You can't retrieve the secret again.",
	"DepartedAnswer": "A list of the people who have lost access, but may know credentials that still work.",
	"DepartedUser":   "A revoked, suspended or expired user, with the working credentials that they created or saw.",
	"RotatedToken":   "A login token that has been rotated, and its successor. You can't retrieve the successor's secret again.",
	"HookInfo": "A webhook or read token, which lets an HTTP client publish to or read one room. Its secrets aren't " +
		"included.",
	"HookSecretInfo":      "Who was shown one of a webhook's secrets, and when that secret expires.",
	"HooksAnswer":         "A list of webhooks and read tokens, which let HTTP clients publish to or read a room.",
	"Inspection":          "The result of testing single sign-on settings with an ID token.",
	"InviteCreated":       "A new or renewed invite, with its secret token. You can't retrieve the token again.",
	"InviteCreatedAnswer": "A response that contains an invite and its secret token.",
	"InviteInfo":          "An invite, which lets someone register as a user. Its secret token isn't included.",
	"InviteReuse":         "The settings of a reusable invite, which lets many hosts register themselves.",
	"InviteTakenOverAnswer": "The result of becoming the owner of a reusable (multi-host) invite, so that it keeps " +
		"working after its previous owner stops being an admin.",
	"InviteWithdrawnAnswer": "The result of withdrawing an invite.",
	"InvitedRoom":           "A room that a user joins through an invite or a single sign-on group, and their role in it.",
	"InvitesAnswer":         "A list of invites, newest first.",
	"IssuerInfo": "A platform, such as Kubernetes or GitHub Actions, whose tokens its pods or CI jobs can use to log " +
		"in to NATS.",
	"IssuerKey": "A public key for verifying the tokens of an issuer.",
	"IssuersAnswer": "A list of the platforms, such as Kubernetes or GitHub Actions, whose tokens can be used to log " +
		"in.",
	"JobList": "A work queue's statistics, and its oldest unfinished jobs.",
	"KeyGiven": "A record that a user's key was replaced by someone else, such as an admin. Whoever created the new " +
		"key could impersonate the user.",
	"LastMessageResponse": "A response that contains the newest message on a topic.",
	"LeafSettings":        "The settings that a NATS leaf node needs in order to connect to the cluster.",
	"Limit":               "A capacity limit, its current usage, and a forecast of when it will be reached.",
	"LinkFault": "A network link between two nodes that is down or congested. Congestion has a direction: it delays " +
		"the traffic that the node named in the from field sends to the other one.",
	"LoginTokenCreated": "A new login token, with its secret. You can't retrieve the secret again.",
	"LoginTokenInfo":    "A token that a NATS client can log in with instead of an nkey. Its secret isn't included.",
	"MemberInfo":        "A member of a room, and their role in it.",
	"MemberKey": "An active member of a room, and the public key with which owners send them the key to the room's " +
		"encrypted messages.",
	"MemberKeysAnswer": "A list of the public encryption keys of a room's members.",
	"MemberPresence": "Whether a room member is connected to the cluster, and when they were last seen. A member " +
		"counts as connected even if they aren't using this room.",
	"MembersAnswer":  "A list of a room's members.",
	"MessageHeader":  "One header of a message, as a name and value.",
	"MessageRate":    "The number of messages per second in a room or application account.",
	"MessagesAnswer": "A page of a room's stored messages, with information about any gaps in their sequence numbers.",
	"NextGrant": "The access that a user will have to an application account after their current, temporary access " +
		"expires.",
	"NodeCertificate": "The expiry time of one of a node's TLS certificates.",
	"NodeFault":       "A current or imminent problem on a node, and the command that fixes it.",
	"NodeMemory":      "The memory usage and limit of a node's nats-server, in bytes. A limit of 0 means unlimited.",
	"NodeRates": "The messages per second that users sent through one node over ten seconds, excluding unibus's own " +
		"traffic. Add up all nodes to get the cluster's rates.",
	"NodeSpace":             "A node's storage usage and limits, in bytes.",
	"NodeStream":            "A stream's size and size limit, in bytes per replica.",
	"OpenInvitation":        "An invitation to a room that the invited user hasn't accepted or declined yet.",
	"PauseResponse":         "The result of pausing or resuming a work queue.",
	"Problem":               "An error response, in the problem details format of RFC 9457.",
	"PublishAck":            "Confirmation that a webhook's message has been stored.",
	"PurgeResponse":         "The result of dropping a work queue's unfinished jobs.",
	"QueueChangeResponse":   "The result of creating, changing or deleting a work queue.",
	"QueueSettingsResponse": "A list of a room's work queues and their settings.",
	"QueueStatus": "A work queue's job counts. The returned, running and delayed counts rely on reports from workers, so " +
		"they can be briefly inaccurate.",
	"QueuesResponse": "A list of a room's work queues and their job counts.",
	"RekeyReason": "A reason to replace the key that encrypts a room's messages, for example that a member who knows " +
		"it has left.",
	"Remains": "What a user leaves behind on losing access: invites and approval rules of theirs that stop working, " +
		"and rooms that no longer have an owner.",
	"Responder": "A machine user (service account) that is allowed to answer requests in a room.",
	"RespondersAnswer": "A list of the machine users (service accounts) that are allowed to answer requests on one of " +
		"a room's topics.",
	"Responses": "Permission to reply to requests, like allow_responses in nats-server. Deny rules don't apply to " +
		"replies, so a requester can make the user publish to a denied subject by choosing it as the reply subject.",
	"Retention": "The storage limits of a room that stores messages. When a limit is reached, the room normally " +
		"deletes its oldest messages.",
	"Revisions":       "Marks that change when the cluster's data does. Only compare them for equality.",
	"RevisionsAnswer": "A response that contains the marks of the cluster's data.",
	"RoomAnswer":      "A response that contains one room and its members.",
	"RoomConsumers": "The number of consumers in one room, and whether they count towards the limit on how many " +
		"consumers you may have.",
	"RoomDetail":     "A room's settings, and the list of its members.",
	"RoomEpoch":      "One version (epoch) of an encrypted room's key, with the signed list of members who received it.",
	"RoomGrant":      "An active room that a user belongs to, and their role in it.",
	"RoomInfo":       "A room's settings, and how many members it has.",
	"RoomInvitation": "An invitation to a room that a user has received.",
	"RoomKeys": "The keys of an encrypted room, encrypted for one member. Clients must verify them before use, " +
		"because the servers aren't trusted with them.",
	"RoomKeysAnswer": "A response that contains a page of an encrypted room's keys.",
	"RoomPresence":   "Which of a room's members are connected, and when the others were last seen.",
	"RoomsAnswer":    "A page of rooms, sorted by room ID.",
	"SSO":            "The cluster's single sign-on (OpenID Connect) settings, and who last changed them.",
	"SSOGroup": "A group at the identity provider, and the rooms and application accounts that its members can " +
		"access.",
	"SSOOffer": "The settings that a client needs in order to sign in through the identity provider.",
	"SSOProvider": "An issuer and client ID that were previously used for single sign-on, and that existing users may " +
		"still be linked to.",
	"Share":           "The usage and limit of one resource in a user's quota. A limit of 0 means unlimited.",
	"SiteStatus":      "The status of a remote site, which is a NATS leaf node connected to an application account.",
	"SkippedJob":      "A failed job that wasn't retried or discarded, and the reason.",
	"SsoAnswer":       "A response that contains the single sign-on settings.",
	"SsoTestResponse": "A response that contains the result of a single sign-on test.",
	"StoredMessage":   "A message in a room.",
	"SubjectPatterns": "NATS allow and deny lists for publishing or subscribing. A pattern for subscribing can end with a " +
		"space and a queue group, as in 'orders.> workers'.",
	"SubjectRule":        "A NATS subject that a user may publish or subscribe to, and the room membership that allows it.",
	"TokenCreatedAnswer": "A response that contains a new login token and its secret.",
	"TokensAnswer":       "A page of login tokens, without their secrets.",
	"TopicPermissions": "The topics (message labels, such as deploy.web) that a member is restricted to within a room. " +
		"Patterns can use the NATS wildcards * and >, and {handle} stands for the member's username.",
	"UnfinishedJob":  "A job in a work queue that is waiting, running or due to be retried.",
	"UpcomingExpiry": "A token, certificate or user's access that is in use, and will expire unless someone renews it.",
	"UserAccess": "A user's rooms, account grants and credentials. The lists can include entries that have expired or " +
		"been revoked.",
	"UserAnswer": "A response that contains one user.",
	"UserDetail": "A user, with their rooms, invitations, encryption key and account grants.",
	"UserDiagnosis": "The information needed to troubleshoot a user's clients: their access, credentials, connections, and " +
		"recent rejected logins and disconnects.",
	"UserInfo":          "A user's public key, username, role and status.",
	"UsersAnswer":       "A page of users, sorted by public key.",
	"ViolationCoverage": "Which nodes report permission violations, and since when.",
	"WaitingMember": "A member of an encrypted room whose new membership or role won't take effect until an owner " +
		"replaces the room's encryption key, and signs a member list that includes the change.",
	"WorkloadInfo": "A workload login, which is a rule that lets pods or CI jobs connect as a machine user with a token " +
		"from their platform.",
	"WorkloadTest": "Whether a pod or CI job could log in with a given token from its platform, and if not, why.",
	"WorkloadsAnswer": "A page of workload logins, which are rules that let pods or CI jobs log in with a token from " +
		"their platform.",
}
