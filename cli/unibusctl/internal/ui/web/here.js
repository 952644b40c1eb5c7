// What the parts of the rooms page share: the room that is shown, and what is known about it.
export const here = {
  room: "",         // "": none
  top: undefined,   // data of all rooms, and of the person
  about: undefined, // members, hooks and files of the room
  presence: undefined, // who of them is connected; only for owners
  grant: undefined, // what the person may do there
};
