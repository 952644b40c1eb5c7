// Package typo recognizes mistyped names.
package typo

// IsOneApart reports whether a and b differ by one added, missing or wrong byte, or by two swapped neighbours.
func IsOneApart(a, b string) bool {
	// Skip the common prefix, so that the strings start at their first difference.
	for a != "" && b != "" && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	if a == "" || b == "" {
		return len(a)+len(b) == 1
	}

	isSwap := len(a) > 1 && len(b) > 1 && a[0] == b[1] && a[1] == b[0] && a[2:] == b[2:]
	return isSwap || a[1:] == b || a == b[1:] || a[1:] == b[1:]
}
