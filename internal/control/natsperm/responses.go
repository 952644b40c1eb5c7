package natsperm

import "unibus.internal/bus"

// intersectResponses returns the responses that both r and other allow.
func intersectResponses(r bus.Responses, other bus.Responses) bus.Responses {
	return bus.Responses{Max: lowerLimit(r.Max, other.Max), TTLMillis: lowerLimit(r.TTLMillis, other.TTLMillis)}
}

// lowerLimit returns the stricter of two limits, either of which may be UnlimitedResponses.
func lowerLimit[T int | int64](a, b T) T {
	if a == bus.UnlimitedResponses || b == bus.UnlimitedResponses {
		return max(a, b)
	}
	return min(a, b)
}
