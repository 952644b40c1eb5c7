package backup

import (
	"fmt"
	"testing"

	"unibus.internal/bus"
)

func TestOrderOfAccounts(t *testing.T) {
	for want, precedences := range map[string][]precedence{
		"[a b c]": nil,
		"[c b a]": {{"b", "a"}, {"c", "b"}},
		"[b a c]": {{"b", "a"}, {"a", "b"}},
	} {
		if got := fmt.Sprint(orderAccounts([]bus.AppAccount{"a", "b", "c"}, precedences)); got != want {
			t.Errorf("%v: %s, want %s", precedences, got, want)
		}
	}
}
