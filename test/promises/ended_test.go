package promises

import (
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

// amendments change assertions that demanded a bug which has since been fixed. Each one must demand the corrected result, so
// that it fails when that is no longer true. They apply to a release's scripts and its TestSDK, and to the whole suite of the
// newest release.
var amendments = map[string][]amendment{
	cluster.Release6:   {commandWithM, listAlias, wordAfterDashes, completedPrefix, completedCommand},
	cluster.Release7:   {commandWithM, listAlias, completedPrefix, completedCommand},
	cluster.Release8:   {commandWithM, completedPrefix, completedCommand},
	cluster.Release9:   {commandWithM, completedPrefix, completedCommand},
	cluster.Release10:  {completedPrefix, completedCommand},
	cluster.Release10b: {completedPrefix, completedCommand},
	cluster.Release11:  {completedPrefix, completedCommand},
	cluster.Release12: {
		completedPrefix, completedCommand, lineThatNeverFits,
		{"test/accounts/shares_test.go", `account stats", "local account add stats"`, `account stats", "account add stats"`, hiddenInHints},
		{"test/accounts/shares_test.go", `the share", "local share remove`, `the share", "share remove`, hiddenInHints},
		{"test/nodes/local_restore_test.go", `shFails("local account add"`, `shFails("account add"`, hiddenInHints},
		{"test/nodes/features_test.go", `"write js_ack_fc_v2: false in "+file`, `file+", and run the command again: js_ack_fc_v2: false"`, rewordedHint},
		{"test/nodes/features_test.go", `"remove it from "+file`, `file+", and run the command again: remove it"`, rewordedHint},
		{
			"test/cli/cli_test.go", `2027-01-05T18:00Z --dry-run", 0, "2027-01-05T18:00:00Z"`, `2099-01-05T18:00Z --dry-run", 0, "2099-01-05T18:00:00Z"`,
			"the example of a future expiry has passed",
		},
		{"test/rooms/interop_test.go", "}, &out)\n\t\treturn out.Data\n", "}, &out)\nreturn bytes.Clone(out.Data)\n", reusedSlice},
		{"test/rooms/interop_test.go", "q, &out)\n\t\treturn out.Data\n", "q, &out)\nreturn bytes.Clone(out.Data)\n", reusedSlice},
		{
			"test/rooms/proxies_test.go", "ExpectContinueTimeout:", "DisableKeepAlives: true, ExpectContinueTimeout:",
			"since Go 1.27, HAProxy closes the connection of a refused upload later, so the test now connects as the SDK does",
		},
	},
}

const (
	hiddenInHints = "hints on stderr now suggest account and share, because the forms under local are hidden"
	rewordedHint  = "the hint on stderr has the same advice in other words"
	reusedSlice   = "since Go 1.27, encoding/json overwrites the byte slice that the test had kept"
)

type amendment struct {
	file, before, after string // before occurs once in the file
	reason              string
}

var commandWithM = amendment{
	"cli/unibusctl/testdata/script/manual.txtar", "m --generate-bash-completion\n! stdout .\n", "m --generate-bash-completion\nstdout migrate\n! stdout manual\n",
	"the script shows that the command manual is hidden, and took it that no other begins with m",
}

var completedPrefix = amendment{
	"cli/unibusctl/testdata/script/completion.txtar", "(unibusctl identity con)", "(unibusctl identity sh)",
	"identity convert was the example of a completion, and is hidden now",
}

var completedCommand = amendment{completedPrefix.file, "stdout '^convert$'", "stdout '^show$'", completedPrefix.reason}

var lineThatNeverFits = amendment{
	"test/rooms/publish_errors_test.go", `pub.Stdin, pub.Stderr = strings.NewReader(strings.Repeat("x", 300_000)+"\n"), stderr`,
	`tooLarge := w.CLICommand(nil, "room", "pub", room, "-")
	tooLarge.Stdin = strings.NewReader(strings.Repeat("x", 300_000) + "\n")
	if out, err := tooLarge.CombinedOutput(); err == nil || !strings.Contains(string(out), "larger than a quarter") {
		t.Errorf("a line that can never fit: %v: %s", err, out)
	}
	pub.Stdin, pub.Stderr = strings.NewReader(strings.Repeat(strings.Repeat("x", 200_000)+"\n", 4)), stderr`,
	"room pub retried a line that was too large for the room forever, and now fails immediately",
}

var listAlias = amendment{
	"cli/unibusctl/testdata/script/api.txtar", "exits 2 unibusctl user ls\n", "exits 2 unibusctl user lisst\n",
	"ls was the example of an unknown command, and is another name for list now",
}

var wordAfterDashes = amendment{
	"cli/unibusctl/testdata/script/completion.txtar",
	"exec unibusctl identity show -- '' --generate-bash-completion",
	"exits 2 unibusctl identity show -- '' --generate-bash-completion",
	"the word behind -- was no argument, and the command did nothing and succeeded",
}
