//! `millrace top`: a live view of a cluster. Other threads take the samples and read the keys, so neither a silent server nor a closed
//! terminal blocks it.

mod clients;
mod sample;
mod view;

use self::sample::Update;
use self::view::View;
use crate::client_options::BrokerOptions;
use crate::status::optional::OptionalControllers;
use crate::target::{self, Access, Sources};
use anyhow::{Context, Result, ensure};
use clap::Args;
use crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use process_support::parse::{self, MILLISECONDS};
use ratatui::DefaultTerminal;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::io::{IsTerminal, stdin, stdout};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

const REDRAW_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    brokers: BrokerOptions,
    #[command(flatten)]
    controllers: OptionalControllers,
    /// The time between two samples, in milliseconds or with a unit
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse::duration(MILLISECONDS, 100..=3_600_000_u64))]
    interval: u64,
}

pub(crate) fn run(arguments: Arguments, sources: &Sources) -> Result<()> {
    ensure!(
        stdin().is_terminal() && stdout().is_terminal(),
        "top needs a terminal; scripts can use `millrace cluster status --json`"
    );
    let interval = Duration::from_millis(arguments.interval);
    let brokers = arguments.brokers.load()?;
    let controllers = arguments.controllers.load()?;
    let credentials = controllers.as_ref().map(|it| &it.credentials);
    // A wrong address or password is an ordinary error, before the screen is taken over.
    let cluster = kafka_client::block_on(async {
        let connecting = target::connect_brokers(sources, &brokers, credentials, Access::Read);
        Ok(connecting.await?.cluster)
    })?;
    let (sender, updates) = sync_channel(2);
    let view = View::new(controllers.is_some(), interval);
    if let Some(controllers) = controllers.map(|it| it.of_cluster(&cluster)) {
        let sender = sender.clone();
        let shows_owners = view.shows_owners();
        thread::Builder::new().spawn(move || {
            sample::watch_controllers(&controllers, interval, &shows_owners, &sender);
        })?;
    }
    let inputs = sender.clone();
    let shows_clients = view.shows_clients();
    thread::Builder::new()
        .spawn(move || sample::watch_brokers(&brokers, interval, &shows_clients, &sender))?;

    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&stop)).context("cannot handle signals")?;
    }
    let mut terminal = ratatui::try_init().context("cannot set up the terminal")?;
    let reader = thread::Builder::new().spawn(move || read_inputs(&inputs));
    let result =
        (reader.map_err(Into::into)).and_then(|_| show(&mut terminal, view, &updates, &stop));
    // After a hangup there is no terminal to restore, and dropping it would try to report that.
    match terminal.show_cursor().and(ratatui::try_restore()) {
        Ok(()) => drop(terminal),
        Err(_) => std::mem::forget(terminal),
    }
    result
}

fn show(
    terminal: &mut DefaultTerminal,
    mut view: View,
    updates: &Receiver<Update>,
    stop: &AtomicBool,
) -> Result<()> {
    while !stop.load(Ordering::Relaxed) {
        terminal.draw(|frame| view.draw(frame))?;
        match updates.recv_timeout(REDRAW_INTERVAL) {
            Ok(Update::Input(input)) => match input.context("cannot read the terminal")? {
                Event::Key(key) if is_quit(key) => break,
                Event::Key(key) => view.press(key.code),
                _ => {}
            },
            Ok(Update::Brokers(sample)) => view.set_sample(*sample),
            Ok(Update::Controllers(status)) => view.set_status(status),
            Ok(Update::Owners(owners)) => view.set_owners(owners),
            Ok(Update::Health(health)) => view.set_health(health),
            Err(_) => {}
        }
    }
    Ok(())
}

fn is_quit(key: KeyEvent) -> bool {
    matches!(key.code, KeyCode::Char('q') | KeyCode::Esc)
        || (key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL))
}

/// `event::read` never returns once the terminal is closed.
fn read_inputs(updates: &SyncSender<Update>) {
    while updates.send(Update::Input(event::read())).is_ok() {}
}
