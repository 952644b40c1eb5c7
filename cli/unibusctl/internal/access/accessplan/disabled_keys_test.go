package accessplan

import "testing"

// A file can disable a key, but no file enables one.
func TestPlanOfDisabledKeys(t *testing.T) {
	base := func(s *shop) { s.user("m").Machine = true }
	disabled := func(s *shop) { s.user("m").KeyDisabled = true }
	const disable = "users: {m: {key: @m, machine: true, key_disabled: true}}"
	checkScreens(t, base, map[string]screenCase{
		"disable": {file: disable, want: "...disable the key of m"},
		"with a token of its own": {
			file: disable, state: func(s *shop) { s.grant("m", fullRights); s.token("01", "m", "m") }, want: "...ends for good: token 01 of m",
		},
		"a new machine":    {file: "users: {n: {generate_key: true, machine: true, key_disabled: true}}", want: "...disable the key of n"},
		"already disabled": {file: disable, state: disabled},
		"an older file":    {file: "users: {m: {key: @m, machine: true}}", state: disabled},
		"enable":           {file: "users: {m: {machine: true, key_disabled: false}}", state: disabled, want: "...is disabled permanently"},
		"a promotion":      {file: "users: {m: {key: @m, machine: true, role: admin}}", state: disabled, want: "...can't be an admin"},
		"a person":         {file: "users: {m: {key: @m, key_disabled: true}}", want: "...only for a user with machine: true"},
		"without a key":    {file: "users: {n: {machine: true, key_disabled: true}}", want: "...key_disabled needs `key` or `generate_key`"},
	})
}
