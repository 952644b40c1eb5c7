package main

import (
	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

// commandSyntax returns the command aliases, the hints for commonly guessed commands, and the groups of the help.
func commandSyntax() term.Syntax {
	return term.Syntax{
		Aliases: map[string]string{
			"status": "cluster status", "health": "cluster status", "nodes": "cluster status",
			"get nodes": "cluster status", "node": "cluster", "server": "cluster",
			"pub": "room pub", "publish": "room pub", "send": "room pub",
			"sub": "room sub", "subscribe": "room sub", "req": "request", "room reply": "reply",
			"history": "room history", "logs": "room history", "ack": "room ack",
			"ls": "room list", "ls rooms": "room list", "ls users": "user list", "ls hooks": "hook list",
			"ls invites": "invite list", "ls nodes": "cluster status", "cluster nodes": "cluster status",
			"tail": "room sub", "audit log": "audit list", "account info": "whoami", "auth": "acl",
			"get members": "room members", "get files": "room files", "get requests": "room requests",
			"login": "join", "context": "profile", "ctx": "profile",
			"alerts": "alert list", "alert acknowledge": "alert ack", "alert close": "alert resolve", "alert silence": "alert snooze",
			"webhook": "hook", "webhooks": "hook list", "connection": "conn", "connections": "conn list",
			"queue show": "queue info", "queue rm": "queue delete", "worker": "queue work",
			"queue dead-letters": "queue dead", "queue failed": "queue dead", "queue dlq": "queue dead", "queue peek": "queue jobs",
			"queue replay": "queue retry", "queue requeue": "queue retry", "consumers": "consumer list",
			"stream report": "stream list", "str": "stream", "kv ls": "stream list", "kv list": "stream list", "buckets": "stream list",
			"consumer report": "consumer list", "lag": "consumer list", "cluster rebalance": "cluster balance",
			"credentials": "credential", "creds": "credential", "machine create": "credential create", "machine add": "credential create",
			"serviceaccount create": "credential create", "service-account create": "credential create",
			"create serviceaccount": "credential create",
			"tokens":                "token list",
			"workloads":             "workload list", "issuers": "issuer list", "issuer create": "issuer add", "workload add": "workload create",
			"backup restore": "restore", "cluster doctor": "doctor",
			"room add-member": "room add", "room remove-member": "room remove", "room delete-file": "room rm",
			"log": "cluster logs", "violations": "cluster logs", "why": "user show", "user why": "user show", "user diagnose": "user show",
			"conn refused": "conn problems", "conn closed": "conn problems", "conn errors": "conn problems", "refusals": "conn problems",
			"room rmm": "room delete-message", "room page": "room pager", "forwarders": "room forwarders",
		},
		// With an argument, logs is still the history of that room.
		BareAliases: map[string]string{"logs": "cluster logs"},
		// Existing scripts depend on these names: never remove one.
		Deprecated: map[string]string{
			"room admit": "room approve", "room refuse": "room deny", "room hide": "room delete-message",
			"room forwards": "room forwarders", "room call": "room pager",
		},
		PositionalFlags: map[string][]string{
			"bootstrap":     {"handle"},
			"user add":      {"handle", "sign-pub"},
			"user invite":   {"handle"},
			"user rotate":   {"sign-pub"},
			"invite create": {"handle"},
			"hook create":   {"name"},
			"conn problems": {"user"},
			"conn list":     {"user"},
			"identity new":  {"out"},
			"backup create": {"out"},
			"backup key":    {"out"},
		},
		GuideFirst: map[string]bool{"sso": true, "monitoring": true, "proxy": true},
		FileVerbs:  map[string]string{"migrate": "plan"},
		Hints:      guessHints(),
		Groups:     commandGroups(),
	}
}

func commandGroups() map[string][]term.Group {
	group := func(title string, commands ...string) term.Group { return term.Group{Title: title, Commands: commands} }
	return map[string][]term.Group{
		"": {
			group("Get started", "local", "join", "whoami", "ui"),
			group("Existing NATS programs", "account", "token", "workload", "issuer", "share", "stream", "consumer", "proxy", "migrate"),
			group("Users and access", "user", "invite", "credential", "conn", "acl", "audit", "apply", "access", "sso"),
			group("Rooms and messages", "room", "pub", "sub", "history", "queue", "request", "reply", "hook", "alert"),
			group("Operate the cluster", "cluster", "status", "doctor", "monitoring", "backup", "restore", "recovery", "pki"),
			group("Building blocks", "config", "deploy", "bootstrap", "check", "import"),
			group("Settings and tools", "profile", "identity", "env", "api", "completion", "version"),
		},
		"room": {
			group("Rooms", "create", "list", "show", "set", "move", "archive"),
			group("Messages", "pub", "sub", "history", "last", "pipe", "delete-message", "delete-value"),
			group("Members", "members", "add", "remove", "accept", "decline", "leave"),
			group("Access requests", "request", "requests", "approve", "deny"),
			group("Files", "put", "get", "files", "rm"),
			group("Forwarding and paging", "forward", "forwarders", "pager", "ack"),
			group("Encrypted rooms", "check", "rekey", "verify", "grant", "appoint", "inherit"),
		},
		"queue": {
			group("Queues", "create", "list", "info", "set", "delete", "work"),
			group("Jobs", "jobs", "pause", "resume", "purge"),
			group("Failed jobs", "dead", "retry", "discard"),
		},
		"user": {
			group("Users", "list", "show", "invite", "add", "set"),
			group("Take access away", "suspend", "resume", "revoke"),
			group("Keys", "rotate", "verify", "context"),
		},
		"cluster": {
			group("Install and change", "init", "apply", "fetch", "login", "replace", "balance"),
			group("Health", "status", "logs", "check"),
			group("Repairs that status advises", "refill", "recover", "repair", "accept", "accept-disk"),
			group("Building blocks", "rollout", "wait", "gate", "reload", "forget", "replicas", "convert"),
		},
		"backup": {
			group("Daily backups", "declare", "now", "list"),
			group("Check and read a backup", "verify", "drill", "extract"),
			group("Building blocks", "create", "state", "key"),
		},
		"pki": {
			group("Check and renew", "status", "verify", "renew", "rotate-ca"),
			group("Building blocks", "init", "issue"),
		},
		"config": {
			group("Replace or recover keys", "rotate", "recover"),
			group("Building blocks", "init", "render", "check"),
		},
		"local": {
			group("Run the cluster", "up", "down", "status", "restart", "grow"),
			group("Building blocks", "account", "share"),
		},
	}
}

// guessHints returns hints for commands and flags that users commonly try, but that have no exact equivalent.
func guessHints() map[string]term.UsageError {
	hints := map[string]term.UsageError{}
	add := func(problem, next string, guesses ...string) {
		for _, guess := range guesses {
			hints[guess] = term.UsageError{Problem: problem, Next: next}
		}
	}
	add("there is no session to end: a profile holds your key, and you can switch to another one",
		"unibusctl profile --help", "logout", "signout")
	add("a profile is a directory in ~/.config/unibus. Removing it also removes the key that join has made",
		"unibusctl profile list", "profile rm", "profile delete", "profile remove")
	add("env shows the settings in use", "unibusctl env", "profile show", "profile info", "profile current")
	add("a cluster's configuration is in nodes.env and nats.conf, which cluster fetch gets from the nodes; env shows your own settings",
		"unibusctl cluster fetch --help", "config view", "config show", "config get")
	add("a new row in nodes.env adds a node, and cluster replace replaces a lost one", "unibusctl cluster apply --help",
		"cluster add", "cluster join", "cluster scale", "scale", "join_cluster")
	add("a node hands over its clients when it is stopped", "unibusctl help maintenance", "cluster drain", "cluster cordon", "drain",
		"cordon", "uncordon", "cluster uncordon", "cluster stop", "cluster start", "stop_app", "start_app")
	add("a cluster needs three nodes, so a lost one is replaced; cluster forget removes a dead one", "unibusctl cluster replace --help",
		"cluster remove", "cluster rm", "cluster delete", "cluster peer-remove", "forget_cluster_node")
	add("edit nodes.env or nats.conf, and cluster apply reloads or restarts what needs it", "unibusctl cluster apply --help",
		"reload", "config set", "config edit", "config apply", "config reload", "cluster edit", "cluster update", "cluster config")
	add("cluster apply shows the changes, and asks before it makes them", "unibusctl cluster apply --dry-run",
		"cluster diff", "cluster plan", "config diff", "config validate")
	add("cluster apply --programs upgrades one node at a time", "unibusctl help upgrade", "upgrade", "cluster upgrade")
	add("cluster apply restarts what a change needs, and cluster rollout restart every node in turn", "unibusctl cluster apply --help",
		"restart", "rollout")
	add("a guide has the steps that remove a cluster", "unibusctl help uninstall", "reset", "uninstall", "cluster reset", "cluster destroy")
	add("cluster balance moves the leaders of streams", "unibusctl cluster balance --help",
		"cluster step-down", "cluster raft", "cluster cluster", "stream cluster")
	add("for the nodes, run 'status'; for the rest, 'account list', 'stream list' or 'conn list'", "unibusctl status --verbose",
		"report", "cluster report", "account report", "cluster-info", "cluster_status")
	add("name what to describe, such as user bob or account shop; status shows the nodes", "unibusctl status --verbose", "describe")
	add("doctor looks for the cause of a fault", "unibusctl doctor", "diagnose", "diagnostics", "debug")
	add("monitoring config sets up Prometheus and Grafana, and ui opens the web UI", "unibusctl monitoring config --help",
		"metrics", "monitor", "dashboard", "monitoring setup", "monitoring enable")
	add("a backup has all accounts and their streams", "unibusctl backup --help", "snapshot", "cluster backup", "account backup", "stream backup")
	add("backup declare sets up nightly backups", "unibusctl backup declare --help", "backup schedule", "backup enable")
	add("status warns if a backup is overdue or has failed", "unibusctl status", "backup status")
	add("recovery restore brings back a lost cluster, and restore a part of a backup", "unibusctl help recover",
		"recover", "cluster restore", "account restore", "stream restore")
	add("a virtual host or a namespace is an application account here", "unibusctl account --help",
		"vhost", "vhosts", "add_vhost", "list_vhosts", "delete_vhost", "namespace", "namespaces")
	add("account remove removes an account, and account revoke a user's access to it", "unibusctl account remove --help", "account delete")
	add("share remove ends a share", "unibusctl share remove --help", "share rm", "share delete")
	add("account grant sets a user's permissions, and acl explain shows them", "unibusctl account grant --help",
		"permissions", "set_permissions", "list_permissions", "clear_permissions")
	add("people are invited, programs get a token, and user manages both", "unibusctl user --help", "add_user", "delete_user", "list_users")
	add("there are no passwords: a person has a key, and a program a login token", "unibusctl token create --help",
		"passwd", "user passwd", "user password", "cluster passwd", "change_password")
	add("create a second token, give it to the program, and then revoke the first", "unibusctl token create --help", "token rotate", "token renew")
	add("consumer list shows the backlogs in accounts, and queue list those in rooms", "unibusctl consumer list", "list_queues", "list_consumers")
	add("conn lists and closes connections", "unibusctl conn list", "list_connections", "close_connection")
	add("access export writes users and rooms to a file, and apply reads it", "unibusctl access export --help",
		"export_definitions", "import_definitions")
	add("a profile has your addresses and key, and account context writes them for the nats CLI", "unibusctl profile --help", "kubeconfig")
	add("the nats CLI does that, with the context of an application account", "unibusctl account context --help",
		"bench", "latency", "trace", "micro", "service", "object", "obj")
	add("profiles select the cluster and the user", "unibusctl profile list", "config use-context", "config get-contexts")
	add("room pager pages whoever is on call, and alert responds to alerts", "unibusctl help pager", "page", "oncall")
	add("a durable room stores messages, as a stream does", "unibusctl room --help", "channel", "channels")
	add("to change or read the streams of an account, use the nats CLI with the context of that account",
		"unibusctl account context --help", "stream add", "stream create", "stream edit", "stream update", "stream rm", "stream delete",
		"stream purge", "stream view", "stream get", "stream subjects", "consumer next", "consumer pause", "consumer resume")
	add("stream show has the consumers of an account's stream", "unibusctl consumer list", "consumer info", "consumer show")
	add("topics need no setup: a message names its topic within a room", "unibusctl pub --help", "topic", "topics")
	add("a NATS program creates its own consumer, and a subscriber keeps a cursor", "unibusctl help programs", "consumer add", "consumer create")
	add("a job is a message with the topic of its queue", "unibusctl pub --help", "queue pub", "queue push", "queue send", "enqueue")
	add("a queue shares the jobs of a room among workers", "unibusctl queue --help", "job", "jobs")
	add("members belong to a room", "unibusctl room --help", "member", "room member")
	add("users and hooks are revoked, invites withdrawn and rooms archived", "unibusctl --help", "rm", "delete", "remove")
	add("identity makes and reads the key of a user", "unibusctl identity --help", "key", "keys", "nkey")
	add("cluster init installs three machines, and local up runs a cluster on this one", "unibusctl help install", "install", "init", "setup",
		"cluster create", "cluster install", "cluster run")
	add("local runs a cluster on this machine", "unibusctl local --help", "up", "down", "start", "stop", "local start", "local stop")
	add("status asks every node", "unibusctl status", "ping", "rtt", "info", "cluster ping")
	add("single sign-on is a setting of the nodes", "unibusctl help sso", "oidc")
	add("the audit log records who did what", "unibusctl audit list", "events")
	add("pki manages certificates, and pki status shows when they expire", "unibusctl pki status --live", "cert", "certs", "tls")
	add("name what to show: users, rooms, hooks, invites, nodes", "unibusctl get rooms", "get", "list")
	add("an owner adds you, or you request access", "unibusctl room request --help", "room join")
	add("a room keeps its name, but its members can move to a new room", "unibusctl room move --help", "room rename")
	add("retention limits what a room keeps, and archive --messages purge deletes all of it", "unibusctl room set --help", "room purge")
	add("a machine has one credential, and --replace gives it a new one", "unibusctl credential create --help",
		"credential renew", "credential rotate", "credential replace")
	add("a credential is shown only once, and belongs to a machine user", "unibusctl user list --machines", "credential list", "credential show")
	add("a credential ends with its machine user", "unibusctl user revoke --help", "credential revoke", "credential rm", "credential delete")
	add("a service account is a machine user, which credential create makes", "unibusctl user list --machines",
		"serviceaccount", "serviceaccounts", "service-account", "sa", "machine", "machines")
	add("a fleet is the machines that have joined with a reusable invite, which user list --machines shows", "unibusctl help fleets",
		"fleet", "fleets", "host", "hosts")
	add("buckets are in an application account: stream list shows them, and the nats CLI reads them. Among rooms, "+
		"a state room keeps values by topic",
		"unibusctl account context --help", "kv", "bucket")
	add("subjects are rights in an application account: token create gives them to a new program, and account grant to a user",
		"unibusctl token create NAME --account ACCOUNT --preset publish:SUBJECT",
		"user add --pub", "user add --sub", "user add --allow-pub", "user add --allow-sub",
		"user add --publish", "user add --subscribe", "user add --allow-publish", "user add --allow-subscribe")
	add("a program logs in with a token. To replace one, create another, and then revoke the first",
		"unibusctl token create NAME --account ACCOUNT", "user creds", "user credentials", "user token")
	add("apply shows the changes, and makes them only with --yes", "unibusctl apply --help", "diff", "plan", "access diff", "access plan")
	add("status, queue list and consumer list have --watch, and conn list -v shows the traffic of each connection",
		"unibusctl status --watch", "top", "stats")
	add("logs shows permission violations; the whole logs are files, by default in ~/.local/share/unibus/local/n1/log/", "unibusctl logs",
		"local logs", "local log")
	add("retention is a setting of a room", "unibusctl room set --help", "room retention")

	add("profiles select the cluster and the user: --profile NAME", "unibusctl profile list", "--context")
	add("the addresses are --nats-url and --api-url", "unibusctl env", "--server", "-s", "--url")
	add("your key is --identity FILE", "unibusctl env", "--creds", "--nkey")
	add("--yes skips the confirmation", "", "--force")
	add("the format is -o json or -o wide", "", "--format")
	add("--from 10m begins in the past, and --follow goes on with new messages", "", "room sub --since",
		"room sub --last", "room sub --all")
	add("sub follows a room: --from 10m --follow", "unibusctl sub --help", "room history --follow", "room history -f")
	add("--since limits the servers' logs by time; for the messages of a room, name the room", "unibusctl cluster logs --since 10m",
		"cluster logs -n", "cluster logs --tail", "cluster logs --limit", "cluster logs --lines")
	add("tail follows the audit log", "unibusctl audit tail", "audit list --follow", "audit list -f")
	add("--limit N prints the newest N", "", "room history --tail", "room history --last", "room history -n",
		"room history --count", "audit list -n")
	add("request sends a request to programs; room request asks for access to a room", "unibusctl room request --help",
		"request --for", "request --why")
	add("--count N waits for N responses, and --count 0 for all", "", "request --replies")
	add("--exec runs a command for each request", "", "reply --command", "reply --echo")
	add("the file is the argument; for nodes.env, use cluster apply", "unibusctl apply --help", "apply -f", "apply --file")
	add("apply is for users and rooms, and cluster apply for nodes.env", "unibusctl cluster apply --help",
		"apply --config", "apply --inventory", "apply --programs")
	add("without --yes, apply only shows the changes to users and rooms; cluster apply is for nodes.env", "unibusctl apply --help", "apply --dry-run")
	add("--retention limits the age of the messages of a durable room", "", "room create --ttl", "room set --ttl")
	add("a durable room always has three replicas", "", "room create --replicas")
	add("the list is complete without it", "", "user list --all", "user list -A", "room list --all", "room list -A")
	add("--durable stores messages", "", "room create --persistent", "room create --storage")
	add("--expires sets the lifetime", "", "invite create --ttl", "hook create --ttl", "room add --ttl", "room add --for",
		"account grant --for", "account grant --ttl", "token create --ttl")
	add("share exports and imports between accounts", "unibusctl share --help", "account share", "account export")
	add("credential create makes one machine, and --uses N an invite for many", "unibusctl credential create --help",
		"invite create --machine", "user invite --machine")
	add("a credential is in UNIBUS_CREDENTIAL, or --profile reads it from a pipe or file", "unibusctl help ci", "--credential", "--credentials")
	add("an acknowledgement has no text, but the room takes a message", "unibusctl pub --help",
		"alert ack --comment", "alert ack --message", "alert ack -m", "alert ack --note", "alert resolve --comment", "alert snooze --comment")
	add("responses are printed as they arrive, each after its sender's name: pipe them through sort", "", "request --sort", "request --sorted")
	add("the role is --role admin", "", "user add --admin", "user set --admin", "invite create --admin")
	add("the name is an argument, or --handle", "", "user add --name", "invite create --name", "invite create --user")
	return hints
}

// outputFlags returns --output and --verbose. They are not settings, so env does not list them.
func outputFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "output", Aliases: []string{"o"}, Usage: "`json|wide|table`: json is --json, and wide is --verbose"},
		&cli.BoolFlag{Name: "verbose", Aliases: []string{"v"}, Usage: "show all details at a terminal"},
	}
}

func configureOutput(a *cmdutil.App, c *cli.Context) error {
	format := c.String("output")
	if c.IsSet("output") {
		if _, err := cmdutil.OneOf("--output", "json", "wide", "table")(format); err != nil {
			return err
		}
	}
	a.JSON = a.JSON || format == "json"
	a.Verbose = c.Bool("verbose") || format == "wide"
	return nil
}

func versionCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "version", Usage: "print the version of unibusctl",
		Description: "For the versions of the nodes, see unibusctl status.\n\n   unibusctl version",
		Action:      func(*cli.Context) error { return a.PrintVersion() },
	}
}
