package backup

import "testing"

func TestMistypedNames(t *testing.T) {
	for word, want := range map[string]string{
		"ODRERS": "ORDERS", "orders": "ORDERS", "prices": "KV_prices", "SHRAD_1": "SHARD_1",
		"ORDERS": "", "SHARD_2": "", "INVOICES": "", "": "",
	} {
		if got := findMistyped(word, []string{"A", "ORDERS", "KV_prices", "SHARD_1"}); got != want {
			t.Errorf("%q: %q, want %q", word, got, want)
		}
	}
}
