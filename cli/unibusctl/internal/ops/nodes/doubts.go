package nodes

// Doubts says why replicas of a node may lack messages: they are short, or the node has begun with an empty store.
type Doubts struct {
	What  string `json:"what"`
	Next  string `json:"next"`
	Waits bool   `json:"waits,omitempty"` // no other node should restart yet; the node limits how long programs can cause that
}

// DescribeDoubts returns the node's Doubts as one line, or "".
func (h Health) DescribeDoubts() string {
	if h.Doubts == nil {
		return ""
	}
	return h.Node + ": " + h.Doubts.What + "; next: " + h.Doubts.Next
}
