package balance

import (
	"strings"
	"testing"
)

// In the cases, a digit is the leader of a stream with three replicas, and a space ends an account. After "!" only the leader is current.
func TestPlanLeaders(t *testing.T) {
	nodes := []string{"1", "2", "3"}
	for before, want := range map[string]string{
		"123 321":   "123 321",
		"111111":    "232311",
		"111 222":   "231 132",
		"1 1 1":     "2 3 1",
		"!1!1!1 12": "111 32",
		"!1!1!1":    "111",
	} {
		var streams []*ledStream
		for account, text := range strings.Fields(before) {
			for i, c := range text {
				s := &ledStream{account: strings.Repeat("a", account), leader: string(c), candidates: nodes}
				if i > 0 && text[i-1] == '!' {
					s.candidates = []string{s.leader}
				}
				if c != '!' {
					streams = append(streams, s)
				}
			}
		}
		planLeaders(streams, nodes)
		got := ""
		for i, s := range streams {
			if i > 0 && s.account != streams[i-1].account {
				got += " "
			}
			got += s.target
		}
		if got != want {
			t.Errorf("%s becomes %s, want %s", before, got, want)
		}
	}
}
