//! Plots of sweeps, as SVG.

use std::{error::Error, path::Path};

use plotters::{coord::Shift, prelude::*};

/// One line of a plot.
#[derive(Debug, Clone)]
pub struct Series {
    /// What it shows.
    pub name: String,
    /// Nodes and value.
    pub points: Vec<(f64, f64)>,
}

/// One chart of a plot.
#[derive(Debug, Clone)]
pub struct Panel<'a> {
    /// Its heading.
    pub title: &'a str,
    /// The unit of its values.
    pub unit: &'a str,
    /// Its lines.
    pub lines: Vec<Series>,
}

/// Width and height of one chart, in pixels.
const SIZE: (u32, u32) = (720, 420);

/// Draws lines over the number of nodes, which grows by factors.
///
/// # Errors
/// What the plotting crate or the disk says.
pub fn over_nodes(path: &Path, title: &str, unit: &str, lines: &[Series]) -> Result<(), Box<dyn Error>> {
    panels(path, &[Panel { title, unit, lines: lines.to_vec() }])
}

/// Draws several such charts, one below the other.
///
/// # Errors
/// What the plotting crate or the disk says.
pub fn panels(path: &Path, panels: &[Panel<'_>]) -> Result<(), Box<dyn Error>> {
    let root = SVGBackend::new(path, (SIZE.0, SIZE.1 * u32::try_from(panels.len())?)).into_drawing_area();
    root.fill(&WHITE)?;
    for (area, panel) in root.split_evenly((panels.len(), 1)).iter().zip(panels) {
        draw(area, panel)?;
    }
    Ok(root.present()?)
}

fn draw(area: &DrawingArea<SVGBackend<'_>, Shift>, panel: &Panel<'_>) -> Result<(), Box<dyn Error>> {
    let Panel { title, unit, lines } = panel;
    let points = || lines.iter().flat_map(|line| line.points.iter().copied());
    let (least, most) = points().fold((f64::MAX, 10.0), |(least, most), (x, _)| (least.min(x), f64::max(most, x)));
    let top = points().map(|(_, y)| y).fold(0.0, f64::max) * 1.1 + 1e-9;
    let mut chart = ChartBuilder::on(area)
        .caption(title, ("sans-serif", 20))
        .margin(12)
        .x_label_area_size(40)
        .y_label_area_size(64)
        .build_cartesian_2d((least.max(1.0)..most.max(least + 1.0)).log_scale(), 0.0..top)?;
    chart.configure_mesh().x_desc("nodes").y_desc(*unit).light_line_style(WHITE).draw()?;
    for (index, line) in lines.iter().enumerate() {
        let color = Palette99::pick(index).to_rgba();
        chart
            .draw_series(LineSeries::new(line.points.iter().copied(), color.stroke_width(2)).point_size(3))?
            .label(&line.name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], color.stroke_width(2)));
    }
    chart.configure_series_labels().background_style(WHITE.mix(0.8)).border_style(BLACK).draw()?;
    Ok(())
}
