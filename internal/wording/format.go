package wording

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
)

// Quote quotes user input for an error message. It redacts secrets and shortens long input.
func Quote(s string) string {
	const maxLen = 64
	s = bus.RedactSecrets(s)
	if len(s) > maxLen {
		s = strings.ToValidUTF8(s[:maxLen], "") + "..."
	}
	return strconv.Quote(s)
}

// FormatSize formats a number of bytes for display, such as "512 B" or "1.5 MiB".
func FormatSize(n int64) string {
	units := []string{"B", "KiB", "MiB", "GiB", "TiB"}
	value := float64(n)
	unit := 0
	for ; value >= 1024 && unit < len(units)-1; unit++ {
		value /= 1024
	}

	if unit == 0 {
		return fmt.Sprintf("%d B", n)
	}
	return fmt.Sprintf("%.1f %s", value, units[unit])
}

// FormatTime formats t as RFC 3339 in UTC, or returns "-" if t is nil.
func FormatTime(t *time.Time) string {
	if t == nil {
		return "-"
	}
	return t.UTC().Format(time.RFC3339)
}

// FormatDuration formats a duration in its largest unit and, unless that part is zero, the next smaller one: 30d,
// 1d12h, 5m, 45s.
func FormatDuration(d time.Duration) string {
	units := []struct {
		name string
		size time.Duration
	}{{"d", 24 * time.Hour}, {"h", time.Hour}, {"m", time.Minute}, {"s", time.Second}}

	for i, unit := range units[:len(units)-1] {
		if d < unit.size {
			continue
		}
		text := fmt.Sprintf("%d%s", d/unit.size, unit.name)
		if rest := d % unit.size / units[i+1].size; rest > 0 {
			text += fmt.Sprintf("%d%s", rest, units[i+1].name)
		}
		return text
	}
	return fmt.Sprintf("%ds", max(d, 0)/time.Second)
}
