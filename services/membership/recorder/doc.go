// Package recorder stores the messages of durable rooms. It receives the messages that
// members publish, writes them to a stream, and tells the sender where they are
// stored.
//
// JetStream itself must not subscribe to subjects to which users publish. It obeys headers and reply
// subjects, so a member could stop the stream of a room permanently, or make the server publish in another
// room. So the recorder copies only the payload and the headers that storedHeaders allows from
// room.<room>.<U>.> to store.<room>.<U>.>. It sends its response only to the sender's own inbox. The
// recorders of all nodes form one queue group.
//
// For each message the recorder checks, with a lease, that the sender may write. It
// holds the sender until the message is stored or given up. So when a change that
// takes the right away returns, no message of that sender can be stored any more. A
// recorder without a lease leaves the queue group, and the others record.
//
// The recorder confirms a message only after a quorum has stored it. A message without a response may be
// stored or not. Its sender repeats it with the same id, which the stream remembers for two minutes. The
// recorder itself repeats nothing, because that could change the order.
//
// The number and the size of the messages that wait for their stream are limited, per
// room and in total. A sender above these limits gets a temporary error.
package recorder
