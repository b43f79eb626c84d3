//! `banyan top` in a real terminal against a real mesh.

use std::{path::Path, process::Command};

use banyan_testkit::{eventually, has_tool, program};

use crate::kit::fleet::Fleet;

/// A terminal of 80 × 24.
struct Terminal {
    server: String,
}

impl Terminal {
    fn open(socket: &Path) -> Self {
        let terminal = Self { server: format!("banyan-{}", std::process::id()) };
        // A shell afterwards shows what `top` leaves behind.
        let line = format!(
            "{} top --socket {}; stty -a | grep -o -e '-\\?icanon'; echo status $?; exec sleep 60",
            program().display(),
            socket.display()
        );
        terminal.tmux(&["-f", "/dev/null", "new-session", "-d", "-x", "80", "-y", "24", &line]);
        terminal
    }

    fn tmux(&self, words: &[&str]) -> String {
        let output = Command::new("tmux").args(["-L", &self.server]).args(words).output().expect("tmux runs");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn screen(&self) -> String {
        self.tmux(&["capture-pane", "-p"])
    }

    fn shows(&self, what: &str) -> String {
        let mut screen = String::new();
        eventually(what, || {
            screen = self.screen();
            screen.contains(what).then_some(())
        });
        screen
    }

    fn press(&self, key: &str) {
        self.tmux(&["send-keys", key]);
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.screen());
        }
        self.tmux(&["kill-server"]);
    }
}

#[test]
fn top_shows_a_repair_obeys_keys_and_leaves_the_terminal_clean() {
    if !has_tool("tmux") {
        return;
    }
    let mut fleet = Fleet::start(7);
    let terminal = Terminal::open(&fleet.socket(0));
    terminal.shows("cam/1 7/7");
    // Rows tell of new children up to four times a second.
    let before = terminal.shows("● n0 2/2 · this node");
    println!("{before}");
    assert!(before.contains("Peers 6 alive"), "{before}");

    terminal.press("Down");
    terminal.press("i");
    // The pane's last line: a capture may come while the pane is drawn.
    let peer = terminal.shows("/ip4/127.0.0.1/tcp/");
    assert!(peer.contains("round trip") && peer.contains("parent     n0"), "{peer}");
    terminal.press("Escape");

    let (_, label) = fleet.kill_relay();
    let after = terminal.shows("cam/1 6/6");
    println!("{after}");
    terminal.press("BTab");
    terminal.shows(&format!("peer {label} is gone"));

    terminal.press("?");
    terminal.shows("next pane, previous pane");
    terminal.press("q");
    // crossterm leaves a key that comes at the same instant as a new size unread until the next key.
    eventually("the help is closed", || (!terminal.screen().contains("next pane, previous pane")).then_some(()));
    terminal.tmux(&["resize-window", "-x", "120", "-y", "40"]);
    eventually("the new size is used", || terminal.screen().lines().nth(39)?.contains("q quit").then_some(()));
    terminal.press("t");
    terminal.shows("cam/1 · live · 5 members");
    terminal.press("Enter");
    // tmux leaves wide lines of an alternate screen on the normal one, if the window has grown meanwhile.
    terminal.tmux(&["resize-window", "-x", "80", "-y", "24"]);
    let left = eventually("the end of top", || {
        terminal.press("q");
        Some(terminal.screen()).filter(|screen| screen.contains("status 0"))
    });
    assert!(!left.contains("Peers") && left.contains("icanon") && !left.contains("-icanon"), "{left}");
}
