package nodeconf

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
)

var sharesListPattern = regexp.MustCompile(`(?m)^\s*` + sys.AppSharesKey + `: "(.*)"$`)

// DeclaredShares returns the shares in the text of a rendered NodeConf.
func DeclaredShares(text []byte) []bus.AppShare {
	m := sharesListPattern.FindSubmatch(text)
	if m == nil {
		return nil
	}
	return sys.AppSharesIn(map[string]string{sys.AppSharesKey: string(m[1])})
}

// crossing is one export of nats-server, which a share needs together with its import.
type crossing struct {
	kind          string // stream or service
	subject       string // in the exporting account
	manyResponses bool
}

// importedCrossing is a crossing with its subject in the importing account, if that is another.
type importedCrossing struct {
	crossing
	as string
}

func crossingsOf(s bus.AppShare) []importedCrossing {
	switch s.Kind {
	case bus.ShareSubjects:
		return []importedCrossing{{crossing{kind: "stream", subject: s.Subject}, s.As}}
	case bus.ShareService:
		return []importedCrossing{{crossing{kind: "service", subject: s.Subject}, s.As}}
	default:
		return consumerCrossings(s)
	}
}

// consumerCrossings returns the crossings of a shared consumer. It leaves out every call that creates or changes a consumer: with
// such a call, the importer could read the whole stream, change the exporter's other consumers, and have messages delivered to
// any subject of that account.
func consumerCrossings(s bus.AppShare) []importedCrossing {
	name := s.Stream + "." + s.Consumer
	call := func(verb string, manyResponses bool) importedCrossing {
		rest := ".CONSUMER." + verb + "." + name
		return importedCrossing{crossing{"service", "$JS.API" + rest, manyResponses}, s.APIPrefix() + rest}
	}
	return []importedCrossing{
		call("INFO", false),
		call("MSG.NEXT", true),
		call("RESET", false), // a mirror uses this call to set where it resumes
		// A final > would also match the longer format of acks, in which other tokens stand where the names of
		// stream and consumer are here.
		{crossing: crossing{kind: "service", subject: "$JS.ACK." + name + ".*.*.*.*.*"}},
		{crossing: crossing{kind: "service", subject: "$JS.FC." + name + ".*"}},
		{crossing: crossing{kind: "stream", subject: s.DeliverSubject()}},
	}
}

// Exports returns the exports of an application account, as the items of a list in AccountsConf.
func (c nodeConfig) Exports(account bus.AppAccount) (items []string) {
	var exports []crossing
	importers := map[crossing][]string{}
	for _, s := range c.Shares {
		if s.From != account {
			continue
		}
		for _, x := range crossingsOf(s) {
			if importers[x.crossing] == nil {
				exports = append(exports, x.crossing)
			}
			if to := s.To.NATSAccount(); !slices.Contains(importers[x.crossing], to) {
				importers[x.crossing] = append(importers[x.crossing], to)
			}
		}
	}
	for _, x := range exports {
		response := ""
		if x.manyResponses {
			response = ", response: stream"
		}
		items = append(items, fmt.Sprintf("{ %s: %q%s, accounts: [%s] }", x.kind, x.subject, response, strings.Join(importers[x], ", ")))
	}
	return items
}

// Imports is like Exports.
func (c nodeConfig) Imports(account bus.AppAccount) (items []string) {
	for _, s := range c.Shares {
		if s.To != account {
			continue
		}
		for _, x := range crossingsOf(s) {
			to := ""
			if x.as != "" {
				to = fmt.Sprintf(", to: %q", x.as)
			}
			items = append(items, fmt.Sprintf("{ %s: { account: %s, subject: %q }%s }", x.kind, s.From.NATSAccount(), x.subject, to))
		}
	}
	return items
}

// SharesList returns the shares for the server's metadata.
func (c nodeConfig) SharesList() string { return sys.FormatAppShares(c.Shares) }
