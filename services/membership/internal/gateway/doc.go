// Package gateway lets unmodified NATS clients use JetStream in their rooms. A user sends API requests, pulls and acks
// to the gateway, which checks them against the View and passes them on under its own key. Messages go from the server
// straight to the user's inbox.
//
// It keeps six invariants:
//
//  1. It responds only into the caller's inbox, and passes on no header or body that it has not parsed.
//  2. Before its node acknowledges a removal, it fences the room: it deletes the user's consumers, and ends the waiting
//     pulls of shared consumers. After a change of the user's topics it does the same for the consumers that exceed them.
//  3. A temporary membership ends two seconds early here, so that the fence is done when it expires.
//  4. After its node has gained a lease, it fences each room before the recorder stores anything in it.
//  5. If a fence fails, the change is not confirmed.
//  6. It serves the clients of its own node, and those of another node only while that node's gateway is silent.
//
// Without a lease it refuses every request but acks. It connects only from level 8 on.
package gateway
