package sys

import (
	"fmt"
	"strings"
	"testing"
)

// Any list survives as one literal token of a subject, within a quoted string of the configuration.
func FuzzEncodeList(f *testing.F) {
	for _, list := range []string{"", "shop:1:1:1:1:1 ci:2:2:2:2:2", `from=a to=b subjects=$KV.{{x}}.*.>; as="%2E+\`, "[::1]:7422 host.:1"} {
		f.Add(list)
	}
	f.Fuzz(func(t *testing.T, list string) {
		subject := EncodeList(list)
		if subject == "" || strings.ContainsAny(subject, ".*>${}\"\\ \t\r\n") || DecodeList(subject) != list {
			t.Errorf("%q is written as %q, and read as %q", list, subject, DecodeList(subject))
		}
	})
}

func TestParseServerMetadata(t *testing.T) {
	const mappings = `,"data":{"mappings":{"unibus_accounts":[{"subject":"=shop:1:1:1:1:1+ci:1:1:1:1:1"}]}}`
	for name, c := range map[string]struct{ metadata, rest, want string }{
		"STATSZ":                 {`"unibus_config":"1"`, "", "0 false false"},
		"an error":               {`"unibus_config":"1"`, `,"error":{"description":"no"}`, "0 false false"},
		"the lists":              {`"unibus_config":"1"`, mappings, "2 true false"},
		"STATSZ before level 13": {`"unibus_config":"1","unibus_accounts":"shop:1:1:1:1:1"`, "", "1 true true"},
		"another configuration":  {"", "", "0 true false"},
	} {
		server, ok := ParseServerMetadata(fmt.Appendf(nil, `{"server":{"id":"A","metadata":{%s}}%s}`, c.metadata, c.rest))
		if got := fmt.Sprint(len(AppAccountsIn(server.Metadata)), server.IsComplete, server.ShowsLists); !ok || got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}
