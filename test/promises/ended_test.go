package promises

import (
	"fmt"
	"slices"

	"unibus.internal/bus/stream"
	"unibus.internal/test/cluster"
)

// ended lists what programs written for a release may not rely on any more, because a
// corrected fault ended it, with the reason. The key is what the failed test prints. An
// entry that is no longer needed fails.
var ended = map[string]map[string]string{
	cluster.Release6: {
		"unibus.internal/bus: BlobNamePattern: another value": "files could not keep their names",
		"unibus.internal/bus: MaxBlobName: another value":     "the same",
	},
	cluster.Release7: {
		"unibus.internal/bus/stream: NewestLevel: another value": "it names the level of the build that it is part of",
	},
	cluster.Release8: {
		"unibus.internal/bus/stream: NewestLevel: another value": "the same",
	},
	cluster.Release9: {
		"unibus.internal/bus/stream: NewestLevel: another value": "the same",
	},
	cluster.Release10: {
		"unibus.internal/bus/stream: NewestLevel: another value": "the same",
	},
	cluster.Release10b: endedSince10b,
	cluster.Release11: {
		"unibus.internal/bus/stream: NewestLevel: another value": "the same",
	},
}

const goneFromPlan = "stdout of unibusctl migrate plan old.conf --out plan: gone: "

var endedSince10b = map[string]string{
	"unibus.internal/bus/stream: NewestLevel: another value": "it names the level of the build that it is part of",

	goneFromPlan + `"- Each connection ends after at most N hours, also through a proxy. Libraries"`:  "a healthy cluster disconnected each program twice a day",
	goneFromPlan + `"  reconnect by default, and a core subscriber misses what is published in that"`: "the same",
	goneFromPlan + `"  moment."`: "the same",
	goneFromPlan + `"  Do:  Let a supervisor restart a program that never reconnects."`:     "the same",
	goneFromPlan + `"  UNIBUS_USER_TTL makes the sessions of the whole cluster last up to"`: "the same",
	goneFromPlan + `"  Nh: unibusctl help settings"`:                                        "the same",
}

// amendments change assertions in the tests and scripts of a release that demanded a
// fault, which is corrected now. Each one must demand the corrected result, and so fails
// when it is no longer true.
var amendments = map[string][]amendment{
	cluster.Release6: slices.Concat(amendments6, stepDownRight, noAuthService, emptyClusterCloses7, moreSubscriptions, commandWithM,
		longerAnswer("currency"), ownBackup("operate")),
	cluster.Release7: slices.Concat(amendments7, stepDownRight, noAuthService, emptyClusterCloses7, moreSubscriptions, commandWithM,
		longerAnswer("currency"), ownBackup("operate")),
	cluster.Release8: slices.Concat([]amendment{finishReachesNewestLevel, knownInvite}, noAuthService, emptyClusterCloses8, moreSubscriptions,
		commandWithM,
		longerAnswer("lease_fencing"), ownBackup("operate")),
	cluster.Release9: slices.Concat([]amendment{finishReachesNewestLevel, moreMemory, knownInvite}, emptyClusterCloses8, fullAccount,
		moreSubscriptions, auditorRoutes, commandWithM, separateMachines, fixedConnectionLimit,
		longerAnswer("lease_fencing"), ownBackup("operate")),
	cluster.Release10: slices.Concat([]amendment{finishReachesNewestLevel}, longerAnswer("lease_fencing"), ownBackup("operate"),
		silentPlan, separateMachines, fixedConnectionLimit, onlyCompleteCopy),
	cluster.Release10b: slices.Concat(unconfirmedEdits, secondProxyAddress, unnamedAccess, ownBackup("backup"), unreadCopy, onlyCompleteCopy),
	cluster.Release11:  onlyCompleteCopy,
}

var onlyCompleteCopy = []amendment{
	{
		"test/accounts/refill_test.go", "\"cluster wait\")\n\tl.run(0, \"cluster gate",
		"\"cluster wait\")\n\tl.run(0, \"cluster gate --ignore-incomplete-replicas",
		"the gate allowed stopping the node that had the only complete copy of a stream",
	},
	{
		"test/accounts/refill_test.go", `l.loseBlock("n2", "SPREAD")`,
		`l.loseBlock("n2", "SPREAD"); l.run(3, "cluster gate", "n3 has the only complete copy of shop/SPREAD")`, "the same",
	},
}

func longerAnswer(file string) []amendment {
	return []amendment{{
		"test/access/" + file + "_test.go", `"UNIBUS_DELAY_REPLY", "7s"`, `"UNIBUS_DELAY_REPLY", "10s"`,
		"an admission expired after 2 s, so a server that stalled for a moment refused valid clients",
	}}
}

func ownBackup(folder string) []amendment {
	return []amendment{{
		"test/" + folder + "/backup_test.go", `1, "signed by", "backup", "verify"`, `0, "signed by", "backup", "verify"`,
		"the backups of the cluster's own nodes were refused like forged ones",
	}}
}

var unreadCopy = []amendment{{
	"test/backup/declared_test.go", `"It has left the site"`, `"nothing was read back"`, "status vouched for a copy that nothing had seen",
}}

const deafPrograms = "a program in an account heard nothing on its subscriptions beyond 4,096"

var moreSubscriptions = []amendment{
	{"test/access/config_test.go", "varz.MaxSubs, 4096}", "varz.MaxSubs, 50000}", deafPrograms},
	{
		"test/operate/lint_test.go", `"max_subscriptions: 4096", "max_subscriptions: 4097"`,
		`"max_subscriptions: 50000", "max_subscriptions: 50001"`, deafPrograms,
	},
}

var moreMemory = amendment{
	"test/accounts/servers_declare_test.go", "disk=3GB memory=32MB", "disk=3GB memory=128MB",
	"a new account refused one memory bucket of 16 MB with three replicas",
}

var commandWithM = []amendment{{
	"cli/unibusctl/testdata/script/manual.txtar", "m --generate-bash-completion\n! stdout .\n", "m --generate-bash-completion\nstdout migrate\n! stdout manual\n",
	"the script shows that the command manual is hidden, and took it that no other begins with m",
}}

var knownInvite = amendment{
	"test/operate/fleet_test.go", `"ann", "--yes"); strings.Contains(r.Stdout+r.Stderr, kept.ID) {`,
	`"ann", "--yes"); strings.Contains(r.Stdout, kept.ID) || !strings.Contains(r.Stderr, "may know the token of invite "+kept.ID) {`,
	"a revoke did not warn that its user knows the token of an invite that another admin has taken over",
}

var finishReachesNewestLevel = amendment{
	"test/operate/upgrade_test.go", "if is, err := stream.LevelOf(s.CachedInfo().Config); is != level || err != nil {",
	fmt.Sprintf(`if level == stream.NewestLevel {
		if is := s.CachedInfo().Config.Metadata["unibus-layout"]; is != "%d" {
			return errors.New("it has level " + is)
		}
	} else if is, err := stream.LevelOf(s.CachedInfo().Config); is != level || err != nil {`, stream.NewestLevel),
	"finish raises the level to that of today's programs, which the test's own code does not know",
}

// The helpers of the tests have had other names since level 8.
var (
	emptyClusterCloses7 = emptyClusterCloses("b.Attempt", "b.Answers", "team.Refused", "team.Silent")
	emptyClusterCloses8 = emptyClusterCloses("b.TryLogin", "b.WantLoginResult", "team.LoginDenied", "team.LoginTimedOut")
)

func emptyClusterCloses(try, want, denied, undecided string) []amendment {
	const (
		file   = "test/operate/backup_test.go"
		reason = "a cluster without users refused the programs that waited for its restore: now it closes their logins"
	)
	const beforeAdmin = " {\n\t\t\tt.Errorf(\"n%d before there is an admin"
	wantDenied := want + "(" + denied + ", b.Admin)\n"
	wantUndecided := "if v, err := " + try + "(1, b.Admin); v != " + undecided + " { t.Error(v, err) }\n"
	return []amendment{
		{file, try + "(1, b.alice); v != " + denied, try + "(1, b.alice); v != " + undecided + " || os.IsTimeout(err)", reason},
		{file, wantDenied + "\t// A restore", wantUndecided + "\t// A restore", reason},
		{file, wantDenied + "}", wantUndecided + "}", reason},
		{"test/operate/import_test.go", denied + beforeAdmin, undecided + beforeAdmin, reason},
	}
}

const loginOutage = "cluster check only warned while nobody could connect"

var noAuthService = []amendment{
	{"test/operate/buckets_test.go", `"cluster", "check"); r.Code != 1 ||`, `"cluster", "check"); r.Code != 2 ||`, loginOutage},
	{"test/operate/buckets_test.go", "WARNING: n1: its auth service holds no lease", "CRITICAL: no auth service works", loginOutage},
}

const damagedLeader = "a node with a damaged replica went on leading it: now its membership service may step down"

var stepDownRight = []amendment{
	{"test/access/config_test.go", `"$JS.API.STREAM.LEADER.STEPDOWN.KV_UNIBUS_users", `, "", damagedLeader},
	{"test/access/config_test.go", ` "$JS.API.STREAM.LEADER.STEPDOWN.ROOM_other",`, "", damagedLeader},
	{
		"test/access/config_test.go", `own := []string{"$JS.API.STREAM.CREATE." + s.Name,`,
		`own := []string{"$JS.API.STREAM.LEADER.STEPDOWN." + s.Name, "$JS.API.STREAM.CREATE." + s.Name,`, damagedLeader,
	},
	{"test/api/insiders_test.go", ` "STREAM.LEADER.STEPDOWN.": "",`, "", damagedLeader},
}

const slowerPages = "repeats of a page never slowed down, and used up the quota of ntfy.sh"

var amendments7 = []amendment{
	{"test/rooms/oncall_test.go", "cluster.WaitFor(t, 30*time.Second, text,", "cluster.WaitFor(t, 100*time.Second, text,", slowerPages},
	{"test/rooms/oncall_test.go", `"backup failed", 4)`, `"backup failed", 3)`, slowerPages},
	{"test/rooms/oncall_test.go", `"backup failed", 5)`, `"backup failed", 4)`, slowerPages},
	{"test/rooms/oncall_test.go", `"backup failed", 6)`, `"backup failed", 5)`, slowerPages},
	{
		"test/rooms/oncall_test.go", "if last.Message != text ||",
		`if strings.Split(last.Message, "\n")[0] != strings.NewReplacer("ann has it", "Acknowledged by ann", "It is over", "Closed").Replace(text) ||`,
		"a notification did not name who is skipped, dropped acknowledged alerts, and avoided the word acknowledge",
	},
	oversizedBody, clearFileRefused, clearFileMissing, listAlias, oversizedEpoch, oversizedRoom,
	unknownHeader, keptHeaders, finishNeedsConfiguration,
}

// The test replaces only the programs, and its own code cannot read what a finished upgrade to a later level stores.
// So it ends with the refusal, and with its comparison of the data. TestUpgradeFromLevel6 goes on from there.
var finishNeedsConfiguration = amendment{
	"test/operate/upgrade_test.go",
	`	must(t, team.Decided(func() cluster.Result { return w.CLI("cluster", "rollout", "finish", "--yes") }))`,
	`	refusal := team.Decided(func() cluster.Result { return w.CLI("cluster", "rollout", "finish", "--yes") })
	if refusal.Code != 1 || !strings.Contains(refusal.Stderr, "every node needs the configuration of this release") {
		t.Errorf("finish without the key of the gateway: %+v", refusal)
	}
	stop()
	if after := stored(t, w, old); after != before {
		t.Errorf("gone: %q\nnew: %q", only(before, after), only(after, before))
	}
	return`,
	"finish raises the level beyond 7 now, and such a cluster cannot work with the configuration of level 6",
}

var unknownHeader = amendment{
	"test/rooms/rooms_test.go", `{"Nats-Anything": {"x"}},`, `{"X-Anything": {"x"}},`,
	"a Nats- header was dropped in silence, although its sender relies on its effect: now the message is refused",
}

var keptHeaders = amendment{
	"test/rooms/rooms_test.go", `"Nats-Time-Stamp", "Nats-Msg-Id"}`, `"Nats-Time-Stamp", "Nats-Msg-Id", "Content-Type", "Traceparent"}`,
	"a durable room dropped the trace context and the content type",
}

var oversizedEpoch = amendment{
	"test/api/keys_test.go", "padded(5 << 20), nil, http.StatusBadRequest}", "padded(5 << 20), nil, http.StatusRequestEntityTooLarge}",
	"a body that was too large was reported as invalid",
}

var oversizedRoom = amendment{
	"test/api/keys_test.go", "r.Status != http.StatusUnauthorized {", "r.Status != http.StatusRequestEntityTooLarge {", oversizedBody.reason,
}

var listAlias = amendment{
	"cli/unibusctl/testdata/script/api.txtar", "exits 2 unibusctl user ls\n", "exits 2 unibusctl user lisst\n",
	"ls was the example of an unknown command, and is another name for list now",
}

var clearFileRefused = amendment{
	"test/api/threats_test.go", "file, [8]int{401, 401, 404, 404, 403, 201, 200, 404}}", "file, [8]int{401, 401, 404, 404, 403, 400, 400, 404}}",
	"an encrypted room stored a file in the clear",
}

var clearFileMissing = amendment{
	"test/api/threats_test.go", `notes", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 404}},
		{"DELETE", "/v1/rooms/matrix/blobs/notes", nil, [8]int{401, 401, 404, 404, 403, 200, 200, 404}}`,
	`notes", nil, [8]int{401, 401, 404, 404, 404, 404, 404, 404}},
		{"DELETE", "/v1/rooms/matrix/blobs/notes", nil, [8]int{401, 401, 404, 404, 403, 200, 200, 404}}`,
	"the same",
}

var oversizedBody = amendment{
	"test/api/threats_test.go", "sig.MaxBody + 1: 401}", "sig.MaxBody + 1: 413}", "a body that was too large was reported as a wrong signature",
}

const lostStream = "a room that had lost its stream began anew, and nobody heard of the loss: now an admin decides"

var amendments6 = []amendment{
	unknownHeader, keptHeaders,
	oversizedBody, clearFileRefused, clearFileMissing, listAlias, oversizedEpoch, oversizedRoom,
	{
		"cli/unibusctl/testdata/script/completion.txtar",
		"exec unibusctl identity show -- '' --generate-bash-completion",
		"exits 2 unibusctl identity show -- '' --generate-bash-completion",
		"the word behind -- was no argument, and the command did nothing and succeeded",
	},
	{
		"test/api/hooks_test.go",
		`strings.Count(r.Stdout, " storm: ") != 7`,
		`strings.Count(r.Stdout, " storm:") != 7 || !strings.Contains(r.Stdout, " storm:\n")`,
		"the lines of a message became one long line, which could look like a message of somebody else",
	},
	{
		"test/rooms/blobs_test.go",
		`	for _, name := range []string{".hidden", "%20a", "a%20", "a.", "a*b", "a%3eb", strings.Repeat("x", 129), "%C3%A4"} {`,
		`	for _, name := range []string{".hidden", "a.", "a*b", "a%3eb", strings.Repeat("x", 129), "%C3%A4"} {
		if resp := b.upload(t, 1, b.owner, "PUT", "/v1/rooms/ops/blobs/"+name, body, nil); resp.Status != http.StatusConflict {
			t.Errorf("the name %q before level 7: %s", name, resp)
		}
	}
	for _, name := range []string{"%20a", "a%20"} {`,
		"files could not keep their names: nearly all are allowed, as soon as the upgrade of a cluster is finished",
	},
	{
		"test/rooms/blobs_test.go",
		`{"keep", map[string]int{"PUT /y": 409, "GET /x": 200, "GET ": 200, "DELETE /x": 409}}`,
		`{"keep", map[string]int{"PUT /y": 409, "GET /x": 200, "GET ": 200, "DELETE /z": 200}}`,
		"nobody could delete a file from an archived room, not even a password",
	},
	{
		"test/api/threats_test.go", `dict{"description": "other"}, nil, 400}`, `dict{"description": "other"}, []string{"durable"}, 400}`,
		"durable was the example of an unknown field, and a plain room can become durable now",
	},
	{
		"test/api/hooks_test.go", `"unibusctl room create plain-durable --durable"`, `"unibusctl room set plain --durable"`,
		"the hint asked for a second room, where the first can become durable",
	},
	{
		"test/operate/cli_test.go", `|\b[0-9a-f]{16}\b` + "`)", `|\b[0-9a-f]{16}\b|given by (direct|admin)` + "`)",
		"a list of members did not say that somebody else had made a member's key",
	},
	{
		"test/rooms/rooms_test.go", `	cluster.WaitFor(t, 30*time.Second, "the room to store again", func() error {
		said, err := team.Record(alice, "anew",`,
		`	cluster.WaitFor(t, time.Minute, "the repair", func() error {
		if res := r.CLI("--direct", "cluster", "repair", "ROOM_anew", "--empty", "--yes"); res.Code != 0 {
			return errors.New(res.Stderr)
		}
		return nil
	})
	cluster.WaitFor(t, 30*time.Second, "the room to store again", func() error {
		said, err := team.Record(alice, "anew",`,
		lostStream,
	},
	{"test/rooms/rooms_test.go", "len(all) != 1 || all[0].Seq != 3 {", "len(all) != 1 || all[0].Seq < 3 {", lostStream},
}

type amendment struct {
	file, before, after string // before occurs once in the file
	reason              string
}

var separateMachines = []amendment{{
	"test/accounts/servers_declare_test.go", "base=`+dir+`|", "base=`+dir+`/$NODE|",
	"the stand-ins for three machines shared one directory, in which each node now keeps its lock",
}}

var fixedConnectionLimit = []amendment{{
	"test/accounts/servers_declare_test.go", `ctl(1, "local account add ci --connections 4600", "they could lock out the rooms")`,
	`noError(t, os.WriteFile(filepath.Join(l.dir, "nats.conf"), []byte("max_connections: 10000"), 0o600))
	ctl(1, "local account add ci --connections 4600 --yes", "they could lock out the rooms")
	noError(t, os.Remove(filepath.Join(l.dir, "nats.conf")))`,
	"max_connections did not follow the accounts",
}}

var unconfirmedEdits = []amendment{{
	"test/accounts/servers_declare_test.go", `add ci --connections 4600"`, `add ci --connections 4600 --yes"`,
	"a command that edits the inventory applied other edits of the files without a question",
}}

var secondProxyAddress = []amendment{{
	"test/accounts/proxy_test.go", "len(known) != 1 {", `len(known) != 2 || known[1] != strings.Replace(p.URL(), "127.0.0.1", "localhost", 1) {`,
	"nats.go knew only one address of a proxy, and so waited 2 s before each reconnect",
}}

// unnamedAccess stands for these refusals, of which the released tests meet only the first:
//   - account grant with other flags beside a later --expires, if that prolongs rights of an exception that they do not name;
//   - account grant with only limits or denies, for a grant that has ended;
//   - credential create --replace with an account or a room that the machine has lost;
//   - room add with topics and without --role, for a membership that has ended, or to prolong a role above the permanent one.
var unnamedAccess = []amendment{{
	"test/grants/guard_test.go",
	`w.Want(0, "account grant shop longer --deny-publish secret --expires 5h", "the exception of longer (full) was to end at")`,
	`w.Want(1, "account grant shop longer --deny-publish secret --expires 5h", "their exception ends at")
	w.Want(0, "account grant shop longer --full --deny-publish secret --expires 5h")`,
	"a command that named only a limit or a new key gave access, or made an exception last",
}}

var silentPlan = []amendment{{
	"test/accounts/migrate_test.go", `return f.Kind == "note" ||`,
	`return f.Kind == "change" || strings.HasPrefix(f.What, "Behind a proxy") || f.Kind == "note" ||`,
	"the plan of a move did not name TLS, lower limits, replicas or the end of sessions",
}}

var fullAccount = []amendment{
	{
		"test/accounts/servers_limits_test.go", `"maximum account active connections"`, `"EOF"`,
		"a full account refused logins with an error, after which some libraries stop for good: now they are closed",
	},
	{
		"test/accounts/backup_faults_test.go",
		`if r.Code != 3 || !strings.Contains(r.Stderr, "the streams of account full") || !strings.Contains(r.Stderr, "no connection left") {`,
		"if r.Code != 0 {", "a backup lacked the streams of an account whose programs had taken all its connections",
	},
}

var auditorRoutes = []amendment{
	{
		"test/api/auditor_test.go", "listAppAccounts listQueueSettings",
		"listAppAccounts listQueueSettings listCredentials listIssuers listWorkloadLogins listAppStreams listAppConsumers listAttention " +
			"diagnoseUser listConnectionEvents",
		"auditors may read these new routes, and the test refuses every route that it does not know",
	},
	{"test/api/auditor_test.go", `"{hook}", "ci", `, `"{issuer}", "prod", "{hook}", "ci", `, "the test fills in the parameters of every route"},
}
