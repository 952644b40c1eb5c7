package main

import (
	"cmp"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/guide"
	"unibus.internal/docs"
)

// quickStartText lists the everyday commands by task. It fits a narrow terminal.
const quickStartText = `Get started  unibusctl join URL              join a cluster with an invite
             unibusctl local up              run a cluster on this machine
             unibusctl cluster init A B C    install a cluster on three hosts
Applications unibusctl account add shop      add a NATS account
             unibusctl token create billing  let an application log in
             unibusctl stream list           see streams and their backlogs
             unibusctl migrate plan FILE     move from plain NATS
Users        unibusctl invite create bob     invite a person
             unibusctl user list             see who has access
             unibusctl user revoke bob       revoke access on all nodes
             unibusctl audit list            see who did what
Rooms        unibusctl room create ops       create a members-only channel
             unibusctl pub ops hi            publish to it
             unibusctl sub ops               subscribe to it
Watch        unibusctl status                check the cluster's health
             unibusctl ui                    open the web UI
             unibusctl logs                  see permission violations
             unibusctl monitoring config     set up Prometheus and Grafana
Change       unibusctl cluster apply         apply configuration changes
Recover      unibusctl doctor                diagnose a problem
             unibusctl cluster replace n3 D  replace a lost node
             unibusctl recovery              recover lost keys or a cluster

One command  unibusctl token create --help
A guide      unibusctl help install          also tutorial, troubleshooting
Everything   unibusctl help --all            all commands, guides and flags

`

// guideTopics maps a guide's file name to its alternative names. The help lists the first one instead of the file
// name. The others are search words, and names that the nodes' messages use.
var guideTopics = map[string][]string{
	"accounts":                {"accounts", "declare-accounts"},
	"certificates-and-keys":   {"certificates", "tls", "certs", "rotation"},
	"change":                  {"change", "maintenance"},
	"clients":                 {"clients", "nats"},
	"database-import":         {"database-import", "importing", "moving-in"},
	"encrypted-rooms":         {"encryption", "e2e", "end-to-end"},
	"forwarders":              {"forwarders", "programs"},
	"go-sdk":                  {"go-sdk", "sdk"},
	"install":                 {"install", "uninstall", "remove"},
	"leaf-nodes":              {"leaf-nodes", "site-streams"},
	"load-balancer":           {"load-balancer", "failover", "proxies", "firewall", "websocket", "browsers"},
	"moving-an-application":   {"migration", "moving"},
	"paging":                  {"paging", "pager", "on-call", "oncall", "escalation", "alerts", "alerting", "severity"},
	"proxy":                   {"sidecar"},
	"recover":                 {"recover", "restoring"},
	"requests":                {"requests", "request-reply", "rpc", "responders"},
	"rooms":                   {"rooms", "retention"},
	"single-sign-on":          {"sso", "oidc"},
	"stream-failures":         {"stream-failures", "account-streams"},
	"streams-and-consumers":   {"streams", "consumers", "lag", "watching"},
	"testing":                 {"testing", "test", "tests"},
	"users":                   {"users", "invites", "audit-log", "people"},
	"watch":                   {"watch", "monitoring", "metrics", "prometheus"},
	"web-ui":                  {"web-ui", "web", "page"},
	"webhooks":                {"webhooks", "webhook", "alertmanager", "hooks"},
	"when-something-is-wrong": {"troubleshooting", "quorum"},
	"workload-logins":         {"workload-logins", "kubernetes", "k8s", "github-actions", "workload-identity", "ci", "credentials", "gitops", "service-accounts"},
}

// showGuide returns the embedded guide with the given name or alias, wrapped to width. ok is false if there is no such guide.
func showGuide(name string, width int) (text string, ok bool) {
	pages, err := guide.Pages(docs.Guides)
	if err != nil {
		return "", false
	}

	// Resolve an alias to the guide's file name.
	for file, topics := range guideTopics {
		if slices.Contains(topics, name) {
			name = file
		}
	}

	page, ok := guide.Find(pages, name)

	// Find also matches part of a name. Reject such a match for a command alias: "help ack" does not mean backups.
	if !ok || (page.Name != name && commandSyntax().Aliases[name] != "") {
		return "", false
	}
	return page.Text(width), true
}

// listGuides returns the sorted, comma-separated names of the embedded guides, for the help text.
func listGuides() string {
	pages, _ := guide.Pages(docs.Guides) // a test checks that the embedded guides load
	names := make([]string, len(pages))
	for i, p := range pages {
		// List a guide under its first alias, or under its file name if it has none. The slice is the aliases followed
		// by the file name, and cmp.Or picks the first of them.
		names[i] = cmp.Or(append(slices.Clone(guideTopics[p.Name]), p.Name)...)
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}
