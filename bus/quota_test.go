package bus

import "testing"

// ParseMemberLimits accepts only the exact format. A share without a limit allows
// everything, and a share above its limit still allows less.
func TestMemberLimits(t *testing.T) {
	want := MemberLimits{Rooms: 500, Changes: 5000, Reserved: 512 << 20, Stored: 2 << 30}
	if m, err := ParseMemberLimits("500:5000:512MiB:2GiB"); err != nil || m != want {
		t.Errorf("%+v %v", m, err)
	}
	for _, s := range []string{
		"", "500", "0:1:1MiB:1MiB", "1:1:1:1", "1:1:1KiB:1MiB", "1:1:1MiB:1MiB ", "1:1:1MiB:-1MiB",
		"1:1:1MiB:9999999GiB", "01:1:1MiB:1MiB",
	} {
		if m, err := ParseMemberLimits(s); err == nil {
			t.Errorf("%q is %+v", s, m)
		}
	}
	if (MemberLimits{}).Times(3) != (MemberLimits{}) || want.Times(0) != want || want.Times(2).Rooms != 1000 {
		t.Error("a raised budget is not that many times the usual one")
	}
	for _, c := range []struct {
		share QuotaUsage
		more  int64
		want  bool
	}{
		{QuotaUsage{Used: 9}, 1 << 40, true},
		{QuotaUsage{9, 10}, 1, true},
		{QuotaUsage{9, 10}, 2, false},
		{QuotaUsage{12, 10}, 0, true},
		{QuotaUsage{12, 10}, -1, true},
	} {
		if got := c.share.Allows(c.more); got != c.want {
			t.Errorf("%+v allows %d more: %v", c.share, c.more, got)
		}
	}
}
