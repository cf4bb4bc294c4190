//! Tests of the shared SSE event buffer.

use super::super::encode::EventFormat;
use super::*;
use proptest::prelude::*;

fn clean() -> Encoder {
    Encoder::new(EventFormat::Text)
}

/// An encoder that holds the beginning of a character.
fn holding() -> Encoder {
    let mut encoder = clean();
    encoder.data(b"\xe2", false, &mut Vec::new());
    encoder
}

fn event(start: u64, next: u64, bytes: usize) -> Event {
    Event {
        start: Offset(start),
        before: clean(),
        next: Offset(next),
        after: clean(),
        bytes: vec![b'x'; bytes].into(),
        data: bytes,
        cursor: 7,
        up_to_date: true,
        closed: false,
    }
}

fn buffer() -> EventBuffer {
    EventBuffer::new(Offset(0), clean())
}

fn next(buffer: &mut EventBuffer, position: &mut Option<Position>) -> Option<u64> {
    let Some(Position::Before(number)) = *position else { panic!("{position:?}") };
    match buffer.take(number) {
        NextEvent::Event(event) => {
            *position = Some(Position::Before(number + 1));
            Some(event.next.0)
        }
        NextEvent::Nothing => None,
        NextEvent::Lost => {
            *position = None;
            None
        }
    }
}

#[test]
fn readers_at_the_end_share_one_event() {
    let mut buffer = buffer();
    let mut readers: Vec<_> = (0..3).map(|_| buffer.register(Offset(0), &clean())).collect();
    buffer.push(event(0, 5, 10));
    let first = buffer.events[0].event.bytes.as_ptr();
    for (at, reader) in readers.iter_mut().enumerate() {
        assert_eq!(buffer.events.len(), 1, "the event should stay until reader {at} takes it");
        assert_eq!(buffer.events[0].event.bytes.as_ptr(), first);
        assert_eq!(next(&mut buffer, reader), Some(5));
        assert_eq!(next(&mut buffer, reader), None);
    }
    assert_eq!((buffer.events.len(), buffer.bytes, buffer.at_end), (0, 0, 3));
}

#[test]
fn reader_at_another_position_reads_alone() {
    let mut buffer = buffer();
    let lagging = buffer.register(Offset(0), &clean()).expect("registered");
    buffer.push(event(0, 5, 10));
    assert_eq!(buffer.register(Offset(0), &clean()), Some(lagging), "the event is still there");
    assert_eq!(buffer.register(Offset(0), &holding()), None, "it holds half a character");
    assert_eq!(buffer.register(Offset(3), &clean()), None, "no event starts at this offset");
    assert_eq!(buffer.register(Offset(5), &holding()), None);
    assert_eq!(buffer.register(Offset(5), &clean()), Some(Position::Before(1)));
    assert_eq!(buffer.register(Offset(6), &clean()), Some(Position::Ahead));
    assert!(!buffer.has_reached(Offset(6)));
    buffer.push(event(5, 9, 10));
    assert!(buffer.has_reached(Offset(6)));
}

#[test]
fn buffer_is_wanted_while_a_reader_waits() {
    let mut buffer = buffer();
    assert!(!buffer.has_waiting_readers());
    let mut one = buffer.register(Offset(0), &clean());
    assert!(buffer.has_waiting_readers());
    buffer.push(event(0, 5, 10));
    assert!(!buffer.has_waiting_readers(), "a reader with an unread event is not waiting");
    assert_eq!(next(&mut buffer, &mut one), Some(5));
    assert!(buffer.has_waiting_readers());
    buffer.leave(one.expect("registered"));
    assert!(!buffer.has_waiting_readers());
    let ahead = buffer.register(Offset(6), &clean()).expect("registered");
    assert!(buffer.has_waiting_readers());
    buffer.leave(ahead);
    assert!(!buffer.has_waiting_readers());
}

#[test]
fn departed_reader_retains_nothing() {
    let mut buffer = buffer();
    let (stays, leaves) = (buffer.register(Offset(0), &clean()), buffer.register(Offset(0), &clean()));
    buffer.push(event(0, 5, 10));
    let mut stays = stays;
    assert_eq!(next(&mut buffer, &mut stays), Some(5));
    assert_eq!(buffer.events.len(), 1);
    buffer.leave(leaves.expect("registered"));
    assert_eq!((buffer.events.len(), buffer.bytes), (0, 0));
}

#[test]
fn only_the_lagging_reader_is_dropped() {
    for (bytes, kept) in [(1usize, EVENTS_MAX), (BYTES_MAX / 4, 4), (BYTES_MAX * 2, 1)] {
        let mut buffer = buffer();
        let (mut slow, mut quick) = (buffer.register(Offset(0), &clean()), buffer.register(Offset(0), &clean()));
        let mut most = 0;
        for at in 0..200 {
            buffer.push(event(at, at + 1, bytes));
            most = most.max(buffer.events.len());
            assert_eq!(next(&mut buffer, &mut quick), Some(at + 1));
        }
        assert_eq!(most, kept, "events of {bytes} bytes");
        assert_eq!(next(&mut buffer, &mut slow), None);
        assert_eq!(slow, None, "its position is no longer buffered");
        // The bytes kept for that reader are dropped with the next event that all take.
        let back = buffer.register(Offset(200), &clean()).expect("it has caught up");
        assert!(buffer.has_waiting_readers());
        buffer.leave(back);
    }
}

proptest! {
    /// Each reader gets consecutive events or loses its position. No unneeded event is kept, and the limits hold.
    #[test]
    fn counts_and_limits_hold_for_any_readers(steps in prop::collection::vec((0u8..4, 0usize..6, 1usize..BYTES_MAX), 1..200)) {
        let mut buffer = buffer();
        let mut readers: Vec<Option<(Position, u64)>> = vec![None; 6];
        for (what, who, bytes) in steps {
            match (what, readers[who]) {
                (0, _) => {
                    let start = buffer.end.0;
                    drop(buffer.push(event(start, start + 1, bytes)));
                }
                (1, None) => {
                    let end = buffer.end;
                    readers[who] = buffer.register(end, &clean()).map(|position| (position, end.0));
                }
                (2, Some((position, _))) => {
                    buffer.leave(position);
                    readers[who] = None;
                }
                (_, Some((Position::Before(number), position))) => match buffer.take(number) {
                    NextEvent::Event(event) => {
                        prop_assert_eq!(event.start.0, position);
                        readers[who] = Some((Position::Before(number + 1), event.next.0));
                    }
                    NextEvent::Nothing => prop_assert_eq!(position, buffer.end.0),
                    NextEvent::Lost => readers[who] = None,
                },
                _ => {}
            }
            prop_assert_eq!(buffer.bytes, buffer.events.iter().map(|entry| entry.event.bytes.len()).sum::<usize>());
            prop_assert!(buffer.events.len() <= EVENTS_MAX);
            prop_assert!(buffer.bytes <= BYTES_MAX || buffer.events.len() == 1);
            prop_assert!(buffer.events.front().is_none_or(|front| front.readers > 0));
            let placed = readers.iter().flatten().filter(|(position, _)| {
                matches!(position, Position::Before(number) if *number >= buffer.first)
            }).count();
            let counted = buffer.events.iter().map(|entry| entry.readers).sum::<usize>() + buffer.at_end;
            prop_assert_eq!(placed, counted);
        }
    }
}
