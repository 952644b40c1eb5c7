package nodes

// EmptyStart says why the interest streams of a node that has begun with an empty store may lack messages.
type EmptyStart struct {
	What  string `json:"what"`
	Next  string `json:"next"`
	Waits bool   `json:"waits,omitempty"` // no other node should restart yet; the node limits how long programs can cause that
}

// DescribeEmptyStart returns the node's EmptyStart as one line, or "".
func (h Health) DescribeEmptyStart() string {
	if h.EmptyStart == nil {
		return ""
	}
	return h.Node + ": " + h.EmptyStart.What + "; next: " + h.EmptyStart.Next
}
