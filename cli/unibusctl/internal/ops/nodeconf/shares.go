package nodeconf

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

// natsExport is one entry in an account's exports in the nats-server configuration.
type natsExport struct {
	kind          string // stream or service
	subject       string // in the exporting account
	manyResponses bool
}

// natsImport is an export together with the subject under which another account imports it. localSubject is empty if
// the subject is the same in both accounts.
type natsImport struct {
	natsExport
	localSubject string
}

// importsForShare returns the nats-server exports and imports that implement a share between two accounts.
func importsForShare(s bus.AppShare) []natsImport {
	switch s.Kind {
	case bus.ShareSubjects:
		return []natsImport{{natsExport{kind: "stream", subject: s.Subject}, s.As}}
	case bus.ShareService:
		return []natsImport{{natsExport{kind: "service", subject: s.Subject}, s.As}}
	default:
		return consumerImports(s)
	}
}

// consumerImports returns the exports and imports that let another account use a shared JetStream consumer. It omits
// every API call that creates or changes a consumer. With such a call, the importer could read the whole stream, change
// the exporter's other consumers, and have messages delivered to any subject of that account.
func consumerImports(s bus.AppShare) []natsImport {
	name := s.Stream + "." + s.Consumer
	apiCall := func(verb string, manyResponses bool) natsImport {
		suffix := ".CONSUMER." + verb + "." + name
		return natsImport{natsExport{"service", "$JS.API" + suffix, manyResponses}, s.APIPrefix() + suffix}
	}

	return []natsImport{
		apiCall("INFO", false /* manyResponses */),
		apiCall("MSG.NEXT", true /* manyResponses */),
		apiCall("RESET", false /* manyResponses */), // a mirror uses this call to set where it resumes
		// Acks and flow control. A final ">" would also match the longer ack format, which has other tokens in the
		// positions of the stream and consumer names.
		{kind: "service", subject: "$JS.ACK." + name + ".*.*.*.*.*"},
		{kind: "service", subject: "$JS.FC." + name + ".*"},
		{kind: "stream", subject: s.DeliverSubject()},
	}
}

// Exports formats the exports that an application account's shares need, as list items for the AccountsConf template.
// If several accounts import the same subject, they are listed in one export.
func (c nodeConfig) Exports(account bus.AppAccount) (items []string) {
	var exports []natsExport
	importers := map[natsExport][]string{}
	for _, s := range c.Shares {
		if s.From != account {
			continue
		}
		for _, imp := range importsForShare(s) {
			if importers[imp.natsExport] == nil {
				exports = append(exports, imp.natsExport)
			}
			if importer := s.To.NATSAccount(); !slices.Contains(importers[imp.natsExport], importer) {
				importers[imp.natsExport] = append(importers[imp.natsExport], importer)
			}
		}
	}

	for _, export := range exports {
		response := ""
		if export.manyResponses {
			response = ", response: stream"
		}
		items = append(items, fmt.Sprintf("{ %s: %q%s, accounts: [%s] }", export.kind, export.subject, response, strings.Join(importers[export], ", ")))
	}
	return items
}

// Imports formats the imports that an application account's shares need, as list items for the AccountsConf template.
func (c nodeConfig) Imports(account bus.AppAccount) (items []string) {
	for _, s := range c.Shares {
		if s.To != account {
			continue
		}
		for _, imp := range importsForShare(s) {
			to := ""
			if imp.localSubject != "" {
				to = fmt.Sprintf(", to: %q", imp.localSubject)
			}
			items = append(items, fmt.Sprintf("{ %s: { account: %s, subject: %q }%s }", imp.kind, s.From.NATSAccount(), imp.subject, to))
		}
	}
	return items
}

// SharesList returns the shares as an account list.
func (c nodeConfig) SharesList() string { return sys.FormatAppShares(c.Shares) }
