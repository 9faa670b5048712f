//! When the mode begins and ends, and that a blocked job stops no other task.

use std::sync::mpsc;

use super::*;

const PATIENCE: Duration = Duration::from_secs(60);

/// Traffic whose mode has begun at the returned time.
fn begun() -> (Traffic, Instant) {
    let (mut traffic, now) = (Traffic::default(), Instant::now());
    traffic.begin(now);
    (traffic, now)
}

/// Makes small writes, `gap` apart. Returns after how many the mode may begin.
fn writes_needed(traffic: &mut Traffic, start: Instant, gap: Duration) -> Option<u32> {
    (1..100).find(|number| traffic.write(start + gap * *number))
}

#[test]
fn only_writes_that_follow_each_other_begin_the_mode() {
    let needed = |gap| writes_needed(&mut Traffic::default(), Instant::now(), gap);
    assert_eq!(needed(PERIOD), Some(WRITES_MIN));
    assert_eq!(needed(PERIOD * 2), None);
}

#[test]
fn the_mode_lasts_while_the_thread_writes_and_rests() {
    let (mut traffic, start) = begun();
    assert!(traffic.check(start + PERIOD / 2), "the period is not over");
    traffic.write(start + PERIOD / 2);
    traffic.rest(PERIOD / 2);
    assert!(traffic.check(start + PERIOD));

    traffic.rest(PERIOD);
    assert!(!traffic.check(start + PERIOD * 2), "there was no write");
}

#[test]
fn a_busy_thread_ends_the_mode_for_a_while() {
    let (mut traffic, start) = begun();
    traffic.write(start);
    traffic.rest(PERIOD / 4);
    assert!(!traffic.check(start + PERIOD));

    let needed = writes_needed(&mut traffic, start + PERIOD, PAUSE / 40);
    assert_eq!(needed, Some(40));
}

/// Offers a job until a thread runs it; a loaded machine may end the mode at any time.
async fn offer(job: impl Fn() + Clone + Send + 'static, has_begun: impl Fn() -> bool) {
    while !has_begun() {
        small_write(Some(Box::new(job.clone())));
        tokio::time::sleep(Duration::from_millis(1)).await; // polls
    }
}

#[test]
fn timers_and_tasks_go_on_while_a_job_is_blocked() {
    for threads in [2, 5] {
        let runtime = build(Builder::new_multi_thread().worker_threads(threads)).unwrap();
        let (unblock, blocked) = mpsc::channel::<()>();
        let blocked = Arc::new(Mutex::new(Some(blocked)));
        let taken = Arc::clone(&blocked);
        let job = move || {
            let first = taken.lock().take();
            first.map(|blocked| blocked.recv());
        };
        let (report, reports) = mpsc::channel();
        runtime.spawn(async move {
            offer(job, move || blocked.lock().is_none()).await;
            report.send(()).unwrap();
        });

        assert_eq!(reports.recv_timeout(PATIENCE), Ok(()));
        drop(unblock);
    }
}

#[test]
fn the_only_thread_of_a_runtime_runs_no_job() {
    let runtime = build(Builder::new_multi_thread().worker_threads(1)).unwrap();
    let (ran, runs) = mpsc::channel();
    let writes = runtime.spawn(async move {
        for _ in 0..WRITES_MIN * 2 {
            let ran = ran.clone();
            small_write(Some(Box::new(move || ran.send(()).unwrap())));
        }
    });
    runtime.block_on(writes).unwrap();
    let end = runs.recv_timeout(PATIENCE);
    assert_eq!(end, Err(mpsc::RecvTimeoutError::Disconnected));
}
